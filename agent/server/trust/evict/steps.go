package evict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/ca"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/reports"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the steps of an eviction in their order: revoke the machine, replace the CA, and replace the gossip key. Package roster
// explains that order. The last step is in result.go.

// revokeAll revokes each machine, even if another one has to wait.
func (s *evictionStep) revokeAll(ctx context.Context) (firstErr error) {
	for _, goal := range s.open {
		if !goal.Revoked {
			firstErr = cmp.Or(firstErr, s.revokeOne(ctx, goal))
		}
	}
	if errors.Is(firstErr, errRevokesLeader) { // the machine has won an election since the command
		return cmp.Or(s.cfg.Raft.TransferLeader(ctx, &wire.TransferLeaderRequest{}, &wire.TransferLeaderResponse{}), error(wire.ErrNoLeader))
	}
	return firstErr
}

func (s *evictionStep) revokeOne(ctx context.Context, goal wire.Eviction) error {
	if err := s.checkAutoEncrypt(ctx, &goal); err != nil {
		return err
	}
	// The event makes client agents avoid the node, and ask another server for the revocations. Without it, they learn of the eviction later.
	// A step that is stuck does not repeat it, because it keeps all agents busy.
	if _, isAnnounced := s.announced.LoadOrStore(goal.Node, true); !isAnnounced {
		if err := s.cfg.LAN.UserEvent(wire.EvictedEvent, []byte(goal.Node)); err != nil {
			s.log.Warn("could not tell the members which machine is evicted", "error", err)
		}
	}
	if goal.HadCAKey && !sleep.For(ctx, drainWait) { // let the calls finish that the evicted server is forwarding
		return ctx.Err()
	}
	result := goal.Result
	if _, err := s.cfg.Certificates.RevokeTokens(ctx, func(t *wire.JoinToken) bool { return slices.Contains(result.JoinTokens, t.ID) }); err != nil {
		return err
	}
	tokens, err := s.cfg.CA.MarkStolen(ctx, goal.Keys)
	if err != nil {
		return err
	}
	result.JoinTokens = slices.Concat(result.JoinTokens, tokens)
	if err := s.revokeMachine(ctx, &goal); err != nil {
		return err
	}
	s.announced.Delete(goal.Node)
	result.TokensLeft = 0
	for _, name := range goal.Names {
		deleted, left, err := s.cfg.Access.DeleteNodeTokens(ctx, name)
		if err != nil {
			return fmt.Errorf("delete its tokens: %w", err)
		}
		result.Tokens, result.TokensLeft = result.Tokens+deleted, result.TokensLeft+left
	}
	return s.record(ctx, []wire.Eviction{goal}, "", func(stored *wire.Eviction) { stored.Result = result })
}

// makeCA activates a new CA. That closes the roster, so it first checks everything that could keep the next steps waiting for long.
func (s *evictionStep) makeCA(ctx context.Context) error {
	stolenCA, err := s.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if err := s.checkObstacles(ctx); err != nil {
		return err
	}
	if isOpen := !s.cfg.Certificates.ReplacesStolenCA(); isOpen {
		if err := s.awaitDecisions(ctx); err != nil {
			return err
		}
		if err := s.awaitRows(ctx, s.isForced()); err != nil {
			return err
		}
		if err := s.announceCA(ctx, stolenCA); err != nil {
			return err
		}
	}
	root, err := s.cfg.CA.PrepareSuccessor(stolenCA)
	if err != nil {
		return err
	}
	if err := s.record(ctx, s.open, certificates.Fingerprint(root), reportNothing); err != nil {
		return err
	}
	s.log.Info("created a new CA to replace one whose key was stolen", "name", root.Name, "id", root.ID)
	return s.cfg.CA.Activate(ctx, root)
}

// errAcceptsAnybody means that no machine can be evicted.
var errAcceptsAnybody = errors.New("the servers accept callers without a certificate, or gossip without a key. Run lictor secure first")

// checkObstacles returns an error if the machines could get new secrets too, or if other agents could not.
func (s *evictionStep) checkObstacles(ctx context.Context) error {
	_, plan := s.cfg.State().SecurePlan(nil)
	switch {
	case !s.cfg.RefusesPlaintext():
		return errAcceptsAnybody
	case plan.Changes():
		return errors.New("the cluster is changing its encryption: finish that first (lictor secure)")
	}
	for _, goal := range s.open {
		if err := s.checkAutoEncrypt(ctx, &goal); err != nil {
			return err
		}
	}
	if s.isForced() {
		return nil
	}
	if why, advice := s.cfg.Keys.TLSRotationObstacle(ctx, s.cfg.State().EvictedNames()); why != "" {
		return errors.New(why + ", so it would not get the new gossip key. " + advice + ". " +
			"If you do not know that agent, or can do without it, run this command with -force")
	}
	return nil
}

// awaitDecisions gives the members that gossip does not show the time to follow a statement that is not proven. Right after a recovery or a
// restore, they may well be running, and would otherwise still be free to follow the thief when the eviction ends. The later steps wait for
// the members that are alive.
func (s *evictionStep) awaitDecisions(ctx context.Context) error {
	if _, err := s.cfg.Statements.Current(ctx); err != nil {
		return err
	}
	s.cfg.Plan.Await(ctx, time.Second, func(state.WatchSet) int {
		if !s.cfg.Statements.MembersMayBeDeciding() {
			return 0
		}
		return len(s.cfg.Certificates.AwayKeys(s.cfg.Certificates.MemberRows()))
	})
	return ctx.Err()
}

// announceCA tells the other datacenters of a CA. With a plan, they learn a CA by themselves, so it is an error if one has not. Without a plan,
// only their operators can add the CA, and the eviction does not wait for that.
func (s *evictionStep) announceCA(ctx context.Context, root *wire.CARoot) error {
	refusers, err := s.cfg.CA.Announce(ctx, root)
	for len(refusers) > 0 && s.cfg.Plan.IsFollowed() && !s.isForced() && s.cfg.Statements.MembersMayBeDeciding() && sleep.For(ctx, time.Second) {
		refusers, err = s.cfg.CA.Announce(ctx, root) // other datacenters decide like members
	}
	switch {
	case s.isForced():
		return nil
	case len(refusers) > 0 && s.cfg.Plan.IsFollowed():
		return fmt.Errorf("other datacenters do not know the new CA, and would refuse this datacenter's servers: %s. "+
			"If you can do without them, run the command with -force", strings.Join(refusers, ", "))
	}
	return err
}

// dropStolenCAs drops the old CAs when the live members have certificates from the new one, so that no call fails. It does not wait for ever:
// a member that is late gets its certificate afterwards, like one that is off.
func (s *evictionStep) dropStolenCAs(ctx context.Context) error {
	newCA, err := s.cfg.Certificates.Signer()
	if err != nil {
		return err
	}
	if certificates.Fingerprint(newCA) != s.inUse.Signer {
		return ca.ErrOtherChange
	}
	stolen := roster.ReplacedCAs(s.open)
	usesClusterCertificate := func(r *wire.EncryptionRow) bool { return r.CertIssued || r.TagMayLag }
	needsOldCA := func(r *wire.EncryptionRow) string { return r.NeedsOldCA(s.inUse.Signer, stolen) }
	if _, err := s.awaitMembers(ctx, usesClusterCertificate, needsOldCA); err != nil {
		return err
	}
	if err := s.cfg.CA.AwaitKeyCopies(ctx); err != nil && !s.isForced() {
		return err
	}
	if err := s.announceCA(ctx, newCA); err != nil {
		return err
	}
	return s.cfg.CA.KeepOnly(ctx, newCA)
}

// awaitMembers is reports.Poller.Await for the members of the roster, and waits for renewalsWait at most.
func (s *evictionStep) awaitMembers(
	ctx context.Context, isRelevant func(*wire.EncryptionRow) bool, whyNotReady func(*wire.EncryptionRow) string,
) (late []string, err error) {
	waitCtx, cancel := context.WithTimeout(ctx, s.renewalsWait())
	defer cancel()
	hasRow := s.cfg.Certificates.NamesWithRows()
	isRelevantMember := func(r *wire.EncryptionRow) bool { return hasRow[wire.Fold(r.Node)] && isRelevant(r) }
	late, err = s.cfg.Agents.Await(waitCtx, s.since, isRelevantMember, whyNotReady)
	return late, cmp.Or(ctx.Err(), err)
}

// closeStolenCAs waits until the servers refuse the stolen CAs. The thief could pose as a server until then, so it also removes what could
// still give him a certificate: all join tokens.
func (s *evictionStep) closeStolenCAs(ctx context.Context) error {
	stolen := roster.ReplacedCAs(s.open)
	// Only the operator can remove a CA from ca_file. Until then, the thief can fetch the key of the new CA too.
	staysTrusted := roster.Overlap(s.cfg.Certificates.ConfiguredCAs(), stolen)
	if !staysTrusted {
		_, kept, err := s.awaitDistrust(ctx, func(r *wire.EncryptionRow) bool { return r.Server }, stolen)
		if err != nil {
			return err
		}
		staysTrusted = slices.Contains(slices.Collect(maps.Values(kept)), inCAFile)
	}
	tokens, err := s.cfg.Certificates.RevokeTokens(ctx, func(*wire.JoinToken) bool { return true })
	if err != nil {
		return err
	}
	return s.record(ctx, s.open, "", func(goal *wire.Eviction) {
		goal.Result.JoinTokens = append(goal.Result.JoinTokens, tokens...)
		if staysTrusted && goal.HadCAKey {
			goal.StolenCAs = append(goal.StolenCAs, goal.NewCA)
		}
	})
}

// Reasons why an agent accepts a stolen CA. Only the first one ends without an operator.
const (
	untilRenewal  = "it still accepts the old CA"
	inCAFile      = "its ca_file has the old CA"
	forDatacenter = "another datacenter still uses the old CA"
)

// whyAccepts returns why an agent may accept one of these CAs, or "".
func whyAccepts(r *wire.EncryptionRow, cas []string) (why string) {
	for _, fingerprint := range cas {
		switch {
		case reports.IsKnownToDistrust(r, fingerprint):
		case r.Report == nil:
			return untilRenewal
		case slices.Contains(r.Report.ConfiguredCAs, fingerprint):
			why = inCAFile
		case len(r.Report.LocalCAs) > 0 && !slices.Contains(r.Report.LocalCAs, fingerprint):
			why = cmp.Or(why, forDatacenter)
		default:
			return untilRenewal
		}
	}
	return why
}

// awaitDistrust is awaitMembers for the members that accept one of these CAs. It does not wait for what only an operator can change: kept has
// those reasons, by node name.
func (s *evictionStep) awaitDistrust(
	ctx context.Context, isRelevant func(*wire.EncryptionRow) bool, cas []string,
) (late []string, kept map[string]string, err error) {
	kept = map[string]string{}
	late, err = s.awaitMembers(ctx, isRelevant, func(r *wire.EncryptionRow) string {
		switch why := whyAccepts(r, cas); why {
		case untilRenewal:
			return why
		case "":
			delete(kept, r.Node)
		default:
			kept[r.Node] = why // it stays there if the agent goes down
		}
		return ""
	})
	return late, kept, err
}

func (s *evictionStep) makeGossipKey(ctx context.Context) error {
	if err := s.checkObstacles(ctx); err != nil {
		return err
	}
	if _, plan := s.cfg.State().SecurePlan(nil); !s.cfg.Keys.LeadsChange(plan) && !s.isForced() {
		s.cfg.Keys.AwaitStandstill(ctx) // another datacenter may be leading one
	}
	change, err := s.cfg.Keys.StartRotation(ctx, gossipkeys.Rotation{Without: s.cfg.State().EvictedNames(), Force: s.isForced()})
	if err != nil {
		return err
	}
	return s.record(ctx, s.open, change.Key, reportNothing)
}

func (s *evictionStep) awaitGossipKey(ctx context.Context) error {
	switch progress := s.cfg.Keys.AwaitStandstill(ctx); {
	case progress.Key != s.inUse.GossipKey: // another change has replaced ours, so the next step makes a new key
		return nil
	case progress.Phase != wire.KeysSettled:
		return &pendingError{keys: progress}
	default:
		return s.record(ctx, s.open, "", func(goal *wire.Eviction) { goal.Result.Keys = progress })
	}
}

// pendingError means that the evictions wait only for agents. One of its fields is set.
type pendingError struct {
	keys   *wire.RotateKeysReply // the progress of the change of the gossip key
	oldCAs []string              // see wire.EvictReply
}

func (e *pendingError) Error() string {
	if e.keys == nil {
		return "the stolen CA is still trusted by " + plural.ShortList(e.oldCAs)
	}
	var waiting []string
	for _, w := range e.keys.Waiting {
		waiting = append(waiting, fmt.Sprintf("%s (%s)", cmp.Or(w.Node, "datacenter "+w.Datacenter), w.Why))
	}
	return "the gossip key rotation is waiting for " + cmp.Or(plural.ShortList(waiting), "the agents")
}
