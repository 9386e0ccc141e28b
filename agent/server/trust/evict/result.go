package evict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/reports"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file has the last step of an eviction. It finds what an operator must know: who has missed the eviction, and which ways into the
// cluster remain.

// finish publishes the statement with which members that were off come back, and closes the evictions. One that is not forced stays open
// while agents accept the stolen CA.
func (s *evictionStep) finish(ctx context.Context) (pending error) {
	publishErr := s.cfg.Statements.Publish(ctx)
	if publishErr != nil && !errors.Is(publishErr, statements.ErrNotProven) {
		return publishErr
	}
	for _, goal := range slices.Backward(s.open) { // the older ones are more likely to be stuck
		// Only the thief of a server can sign a statement of his own, which a proven one must overrule.
		if publishErr != nil && goal.HadCAKey && !goal.Force {
			pending = publishErr
			continue
		}
		done := goal
		s.nameMembers(&done)
		if err := s.nameDependents(ctx, &done); err != nil {
			return err
		}
		s.nameCopies(&done)
		if len(done.Result.OldCAs) > 0 && !done.Force {
			pending = &pendingError{oldCAs: done.Result.OldCAs}
		} else if err := s.close(ctx, goal, &done); err != nil {
			return err
		}
	}
	return pending
}

// close replaces an open eviction by its finished form, and deletes the rows of the machine.
func (s *evictionStep) close(ctx context.Context, goal wire.Eviction, done *wire.Eviction) error {
	if s.findRemains(ctx, done); ctx.Err() != nil {
		return ctx.Err()
	}
	s.noteWhatIsOpen(done)
	for _, name := range goal.Names {
		s.announceLeave(name) // first, because the command returns when it sees the note
		notes := []state.MetadataChange{state.FinishedEvictionChange(name, done)}
		if s.cfg.State().RevokedServices(name) != nil {
			notes = append(notes, state.RevokedServicesChange(name, nil))
		}
		if err := s.calls.WriteNotes(ctx, notes...); err != nil {
			return err
		}
	}
	for _, key := range goal.Keys {
		if err := s.cfg.Certificates.DeleteRow(ctx, key); err != nil {
			return err
		}
	}
	s.log.Info("evicted a machine", "node", goal.Node, "server", goal.Result.Server)
	return s.changeEvictions(ctx, func(open []wire.Eviction) ([]wire.Eviction, error) {
		return slices.DeleteFunc(open, func(other wire.Eviction) bool { return reflect.DeepEqual(other, goal) }), nil
	})
}

// nameMembers adds the members that have joined during an eviction to its result, and those that have missed the new CA.
func (e *Evictor) nameMembers(goal *wire.Eviction) {
	r, rows := &goal.Result, e.cfg.Certificates.MemberRows()
	_, plan := e.cfg.State().SecurePlan(nil)
	r.Admitted, r.ComeBack = nil, nil
	away := e.cfg.Certificates.AwayKeys(rows)
	for _, row := range rows {
		if row.CreateIndex > goal.RosterIndex {
			r.Admitted = append(r.Admitted, row.Node)
		} else if goal.HadCAKey && away[row.Key] && !e.isDiverged(row.Node) {
			name := row.Node
			if len(members.Live(e.cfg.MembersNamed(name))) > 0 {
				name += " (only an earlier key with this name: the member that runs has a newer one, and would be evicted too)"
			}
			r.ComeBack = append(r.ComeBack, name)
		}
	}
	for row := range e.cfg.State().Invitations() {
		if goal.HadCAKey && e.cfg.Certificates.IsInvited(row, plan) {
			r.ComeBack = append(r.ComeBack, row.Node+" (it has had no certificate yet)")
		}
	}
	r.ComeBack = slices.DeleteFunc(r.ComeBack, func(name string) bool { return roster.HasName(goal.AbsentServers, name) }) // it may follow the thief
	slices.Sort(r.Admitted)
	slices.Sort(r.ComeBack)
}

// nameDependents adds the agents and datacenters that still depend on a stolen CA to the result of an eviction. It gives the live members
// time to renew first.
func (s *evictionStep) nameDependents(ctx context.Context, goal *wire.Eviction) error {
	if !goal.HadCAKey {
		return nil
	}
	newCA, err := s.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	r, hasRow := &goal.Result, s.cfg.Certificates.NamesWithRows()
	r.OldCAs, r.Rejoin = nil, s.divergedByNewCA()
	dropped := slices.DeleteFunc(slices.Clone(goal.StolenCAs), func(ca string) bool { return ca == certificates.Fingerprint(newCA) })
	renewalHelps := !roster.Overlap(s.cfg.Certificates.ConfiguredCAs(), dropped) // the servers hand out the CAs in their ca_file
	if renewalHelps {
		var kept map[string]string
		if r.OldCAs, kept, err = s.awaitDistrust(ctx, reports.IsAnyAgent, dropped); err != nil {
			return err
		}
		for _, node := range slices.Sorted(maps.Keys(kept)) {
			if hasRow[wire.Fold(node)] { // the other agents are asked below
				r.OldCAs = append(r.OldCAs, node+" ("+kept[node]+")")
			}
		}
	}
	evicted := s.cfg.State().EvictedNames()
	mustAsk := func(a *wire.EncryptionRow) bool {
		wasAwaited := renewalHelps && hasRow[wire.Fold(a.Node)]
		return !wasAwaited && !roster.HasName(evicted, a.Node)
	}
	agents, err := s.cfg.Agents.AskOnly(ctx, mustAsk)
	if err != nil {
		return err
	}
	outlook := s.cfg.Plan.Outlook()
	for _, a := range s.cfg.Plan.WithAway(agents) {
		comesBack := hasRow[wire.Fold(a.Node)] || outlook.IsInvited(a.Node)
		switch {
		case !mustAsk(&a), a.IsAway() && comesBack:
		case a.IsAway():
			r.Rejoin = append(r.Rejoin, a.Node+" (it is down, and the cluster has no record of its key)")
		case whyAccepts(&a, dropped) != "":
			r.OldCAs = append(r.OldCAs, a.Node+" ("+whyAccepts(&a, dropped)+")")
		}
	}
	refusers, err := s.cfg.CA.Announce(ctx, newCA)
	r.OldCAs = append(r.OldCAs, refusers...)
	return err
}

// dropSettled removes the members from the result of a finished eviction that have come back or were evicted since.
func (e *Evictor) dropSettled(r *wire.EvictReply, goal wire.Eviction) {
	e.nameMembers(&goal)
	keepOnly := func(then, now []string) []string {
		return slices.DeleteFunc(slices.Clone(then), func(line string) bool { return !slices.Contains(now, line) })
	}
	r.ComeBack, r.Admitted = keepOnly(r.ComeBack, goal.Result.ComeBack), keepOnly(r.Admitted, goal.Result.Admitted)
	hasRow := e.cfg.Certificates.NamesWithRows()
	r.Rejoin = slices.DeleteFunc(slices.Clone(r.Rejoin), func(line string) bool {
		node := nodeIn(line)
		isBack := hasRow[wire.Fold(node)] && !e.isDiverged(node)
		return isBack || e.wasEvictedSinceJoin(node)
	})
	keys := *r.Keys
	keys.Away = slices.DeleteFunc(slices.Clone(keys.Away), func(a wire.AwayAgent) bool {
		return a.Datacenter == e.cfg.Datacenter && len(members.Live(e.cfg.MembersNamed(a.Node))) > 0
	})
	r.Keys = &keys
}

// nodeIn returns the node name in a line of wire.EvictReply.Rejoin, which has the form "name (reason)".
func nodeIn(line string) string {
	if node, _, found := strings.CutLast(line, " ("); found {
		return node
	}
	return ""
}

// resultOf returns what an eviction has done, and which ways into the cluster are open for the machine now.
func (e *Evictor) resultOf(goal *wire.Eviction) wire.EvictReply {
	r := goal.Result
	r.Keys = cmp.Or(r.Keys, &wire.RotateKeysReply{})
	r.ByHand = e.cfg.Certificates.AcceptsHandMade()
	wayIn := func(format string, args ...any) { r.WaysIn = append(r.WaysIn, fmt.Sprintf(format, args...)) }
	isBoundToName := len(e.tokensUsedBy(goal.Node)) > 0 || e.cfg.AutoEncrypt && r.Tokens+r.TokensLeft > 0 // by its join token, or its ACL token
	if r.Known && !r.Server && !r.ByHand && len(goal.Keys) == 0 && !isBoundToName {
		wayIn("A certificate with another name, if its agent was renamed or copied. The cluster has no record of its key. " +
			"Also evict the name that it joined with")
	}
	if others := e.cfg.Plan.Datacenters(); r.Server && r.ByHand && len(others) > 0 {
		wayIn("A manually created server certificate, because other datacenters do not learn of revocations (%s). "+
			"Block the machine in their firewalls for as long as they trust that certificate's CA", plural.ShortList(others))
	}
	if roster.HasName(r.Admitted, goal.Node) {
		wayIn("The certificate of an agent that joined under its name during the eviction. If that was not you, evict it again")
	}
	r.WaysIn = append(r.WaysIn, e.openWaysIn(goal, e.sharedTokens(goal))...)
	return r
}

// sharedTokens returns the accessor IDs of the agent tokens that a client may have had, and that other nodes can use too.
func (e *Evictor) sharedTokens(goal *wire.Eviction) (accessors []string) {
	if goal.Result.Server { // it knows all tokens
		return nil
	}
	for _, name := range goal.Names {
		accessors = append(accessors, e.cfg.Access.SharedNodeTokens(name, e.aclCutoff(goal))...)
	}
	return slices.Compact(slices.Sorted(slices.Values(accessors)))
}

// noteWhatIsOpen records in an eviction that is about to finish what lictor health must watch.
func (e *Evictor) noteWhatIsOpen(goal *wire.Eviction) {
	goal.SharedTokens = e.sharedTokens(goal)
	goal.LeftOpen = goal.Result.Known && len(e.stillOpen(goal)) > 0
}

// stillOpen returns those ways in of a finished eviction that are not closed yet. Later agent tokens do not count.
func (e *Evictor) stillOpen(goal *wire.Eviction) []string {
	var shared []string
	if len(goal.SharedTokens) > 0 { // saves a pass over all tokens
		shared = slices.DeleteFunc(e.sharedTokens(goal), func(accessor string) bool { return !slices.Contains(goal.SharedTokens, accessor) })
	}
	ways := e.openWaysIn(goal, shared)
	if tokens := max(goal.Result.OldTokenCount, goal.Result.TokensLeft); tokens > 0 {
		ways = append(ways, fmt.Sprintf("%s known to %s. Replace the tokens that were created before %s",
			plural.Count(tokens, "ACL token"), goal.Node, e.aclCutoff(goal).Time.Format(time.RFC3339)))
	}
	// Only a repeated eviction asks the agents again, and that would evict a new member with this name.
	if len(goal.Result.OldCAs) > 0 && e.wasEvictedSinceJoin(goal.Node) {
		ways = append(ways, fmt.Sprintf("The old CA, which was still trusted by %s. To check again: lictor evict %s",
			plural.ShortList(goal.Result.OldCAs), shell.Argument(goal.Node)))
	}
	return ways
}

// openWaysIn returns the ways into the cluster whose end the leader can see.
func (e *Evictor) openWaysIn(goal *wire.Eviction, sharedTokens []string) (ways []string) {
	wayIn := func(format string, args ...any) { ways = append(ways, fmt.Sprintf(format, args...)) }
	if roster.Overlap(e.cfg.Certificates.CAs(), goal.StolenCAs) {
		wayIn("The key of the new CA, which the servers shared while their ca_file still had the old CA. Remove the old CA, and evict it again")
	}
	for _, server := range goal.AbsentServers {
		ways = append(ways, describeAbsentServer(server, goal.Node))
	}
	for _, s := range goal.KeyHolders {
		ways = append(ways, e.describeKeyHolder(s))
	}
	ways = append(ways, goal.TokenAdvice...)
	for _, t := range e.cfg.Certificates.OpenTokens() {
		if len(t.UsedBy) < t.Uses && t.CreateIndex <= goal.TokensIndex {
			wayIn("The unused join token %s: lictor join-token revoke %[1]s", t.ID)
		}
	}
	if e.cfg.AutoConfig != nil && !e.cfg.AutoConfig.BindsNode() {
		wayIn("An intro token of auto_config, which works for any name: add a rule with ${node} to claim_assertions on all servers")
	}
	if len(sharedTokens) > 0 {
		wayIn("An agent token that other nodes can use too: %s. Give those nodes a new token, then run lictor acl token delete", plural.ShortList(sharedTokens))
	}
	if _, plan := e.cfg.State().SecurePlan(nil); plan != nil {
		for _, dc := range plan.Datacenters {
			if isForgotten := !slices.Contains(e.cfg.Plan.Datacenters(), dc.Name); isForgotten && goal.Result.Server {
				wayIn("The old CA, which datacenter %s trusts until it is back. If it will not come back: lictor secure -except=%[1]s", dc.Name)
			}
			if roster.Overlap(roster.Fingerprints(dc.CAs), goal.StolenCAs) {
				wayIn("The key of a CA that datacenter %s still uses: run lictor authority rotate there, and then with -finish", dc.Name)
			}
		}
	}
	return ways
}
