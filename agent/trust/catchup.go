package trust

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// This file brings back a member that has missed changes of its cluster, because it was off or cut off. There is one way for new CAs, new
// gossip keys, evictions and steps of "lictor secure". The member asks all servers that it knows for their trust statements, which show who
// the real servers are. If it is behind, it proves its identity key to one of them. That renewal brings everything else.
//
// A member does that at each start, and later when catchup_duty.go finds a reason.

// catchUp is one attempt.
type catchUp struct {
	cfg        *Settings
	statements *statements
	retryJoin  []string // see enroll.Agent.Renew

	// These fields are those of enroll.Survey.
	timeout, stragglers time.Duration
	isPatient           bool

	// The fields below are set only for a running agent.
	reconciler  *Reconciler
	metOtherKey bool   // a peer has used an unknown gossip key
	ownKey      string // the ID of this agent's key
}

// survey asks the servers at addrs for their statements, and stores the result. It ends early if the agent gets a statement in another way.
func (c *catchUp) survey(ctx context.Context, addrs []string) (enroll.Findings, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func(moved <-chan struct{}) {
		select {
		case <-moved:
			cancel()
		case <-ctx.Done():
		}
	}(c.statements.moved.Next())
	self := c.cfg.Self
	survey, current := self.Survey(), c.statements.get(self)
	survey.From, survey.Addrs = c.cfg.Source, addrs
	survey.Timeout, survey.Stragglers, survey.IsPatient = c.timeout, c.stragglers, c.isPatient
	if c.reconciler != nil {
		survey.OnRound = c.reconciler.noteUnproven
	}
	found := survey.Run(ctx, current)
	found.Answers = slices.DeleteFunc(found.Answers, func(a enroll.Answer) bool { return a.KeyID != "" && a.KeyID == c.ownKey })
	return found, c.statements.advance(self, current, found.Statement)
}

// showStatement shows the agent's statement to the servers that are at another one. They may have gone back to older disks, even if some
// server still confirms the statement. A server that only lags ignores the call. showStatement reports whether the caller should ask again.
func (c *catchUp) showStatement(ctx context.Context, found enroll.Findings) bool {
	dissenters, signed := found.Dissenters(), found.Statement.Signed()
	if len(dissenters) == 0 || signed == nil {
		return false
	}
	_ = c.reportDivergence(ctx, dissenters, signed) // the next survey shows the result
	return true
}

// reportDivergence calls enroll.Agent.ReportDivergence for some servers at the same time, so that a thief among them delays no other.
func (c *catchUp) reportDivergence(ctx context.Context, servers []enroll.Answer, shown *wire.SignedStatement) error {
	ctx, cancel := context.WithTimeout(ctx, enlistTimeout)
	defer cancel()
	errs := make([]error, len(servers))
	var calls sync.WaitGroup
	for i, a := range servers {
		calls.Go(func() { errs[i] = c.cfg.Self.ReportDivergence(ctx, serversWithoutRetry(c.cfg, sayNothing), a, shown) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// addrsWith returns the RPC addresses of servers, and of the servers in the stored statement.
func (c *catchUp) addrsWith(servers []enroll.Server) []string {
	addrs := c.statements.get(c.cfg.Self).Addrs()
	for _, server := range servers {
		addrs = append(addrs, server.Addr)
	}
	return addrs
}

// sources returns the servers at which a renewal may bring something new. Those that have a leader come first: the others serve only servers.
func (c *catchUp) sources(found enroll.Findings) []enroll.Answer {
	witnesses := found.Witnesses()
	differs := c.cfg.Self.HasOldCAs(found.Statement) || c.differsFromAll(witnesses) || (c.reconciler != nil && c.reconciler.missesGossipKey(found.Statement))
	isBehind := differs && c.cfg.isMember()
	sources := slices.DeleteFunc(slices.Clone(witnesses), func(a enroll.Answer) bool { return !isBehind && !c.isLaterStep(a.Step) })
	if len(witnesses) == 0 {
		sources = c.sourcesWithoutStatement(found, isBehind)
	}
	lacksLeader := func(a enroll.Answer) bool { return !a.HasLeader }
	first := slices.DeleteFunc(slices.Clone(sources), lacksLeader)
	return append(first, slices.DeleteFunc(sources, func(a enroll.Answer) bool { return a.HasLeader })...)
}

// differsFromAll reports whether the witnesses hand out other CAs or revocations than the agent has. It may have its files from a thief.
func (c *catchUp) differsFromAll(witnesses []enroll.Answer) bool {
	var theirs []string
	for _, a := range witnesses {
		if a.MemberTrust != "" {
			theirs = append(theirs, a.MemberTrust)
		}
	}
	return len(theirs) > 0 && !slices.Contains(theirs, c.cfg.Self.StoredTrust())
}

func (c *catchUp) isLaterStep(step wire.SecureStep) bool {
	return c.cfg.mayMissSteps() && step > wire.ParseSecureStep(c.cfg.Step)
}

// renew renews the certificate at one source after the other, until an answer has brought something new. It returns that answer, which is
// stored, or nil. takeKeys gets each answer, and reports whether its gossip keys were new.
func (c *catchUp) renew(ctx context.Context, found enroll.Findings, takeKeys func(*wire.Membership) (bool, error)) (_ *wire.Membership, err error) {
	self, statement := c.cfg.Self, found.Statement
	before := self.StoredTrust()
	for _, source := range c.sources(found) {
		servers := serversWithoutRetry(c.cfg, sayNothing)
		servers.Find = func(context.Context) ([]enroll.Server, error) { return []enroll.Server{{Addr: source.Addr}}, nil }
		var m *wire.Membership
		if m, err = self.RenewFrom(ctx, servers, self.Survey().TargetAt(statement, source), joinAddrsOf(found, c.retryJoin)); err != nil {
			continue
		}
		hasNewKeys, err := takeKeys(m)
		if self.StoredTrust() != before || hasNewKeys || c.isLaterStep(m.Step) || err != nil {
			return m, err
		}
	}
	return nil, err
}

// joinAddrsOf returns the gossip addresses of the witnesses, or fallback if there are none.
func joinAddrsOf(found enroll.Findings, fallback []string) (addrs []string) {
	for _, a := range found.Witnesses() {
		addrs = append(addrs, a.JoinLAN)
	}
	if len(addrs) == 0 {
		return fallback
	}
	return addrs
}

// isIsolated reports whether this agent gossips with fewer servers than a working cluster has. statement may be nil.
func (rec *Reconciler) isIsolated(statement *roster.Statement) bool {
	others, needed := len(rec.joinAddrs()), 1
	if statement != nil {
		needed = statement.Majority()
	}
	if rec.cfg.Server != nil {
		needed = max(needed-1, 1) // it is one of them
	}
	return others < needed
}

// missesGossipKey reports whether this agent needs the gossip key of a statement, which may be nil.
func (rec *Reconciler) missesGossipKey(statement *roster.Statement) bool {
	primary, _ := rec.cfg.LAN.Fingerprints()
	return statement != nil && primary != statement.GossipKey && statement.MissesGossipKey(primary, rec.isIsolated(statement))
}

// takeGossipKeys installs the gossip keys of m in the pools, if they are newer than those of the LAN pool. statement may be nil.
func (rec *Reconciler) takeGossipKeys(m *wire.Membership, statement *roster.Statement) (changed bool, err error) {
	lanKey, otherKeys := rec.cfg.LAN.Fingerprints()
	if lanKey == "" || len(m.GossipKeys) == 0 || !rec.isMember() {
		return false, nil
	}
	offered := gossip.Fingerprint(m.GossipKeys[0])
	if !statement.PrefersGossipKey(offered, lanKey, rec.isIsolated(statement)) {
		return false, nil
	}
	keys := m.GossipKeys
	if mayBeAhead := slices.Contains(otherKeys, offered) && !statement.ReplacesGossipKey(lanKey); mayBeAhead {
		// A change may be running that no statement names yet. It could not go on if all agents gave up its key.
		own, _ := rec.cfg.LAN.Keys()
		isOffered := func(key []byte) bool {
			return slices.ContainsFunc(keys, func(other []byte) bool { return bytes.Equal(key, other) })
		}
		keys = slices.Concat(keys, slices.DeleteFunc(own, isOffered))
	}
	for kind, pool := range rec.cfg.Pools() {
		if primary, _ := pool.Fingerprints(); primary != lanKey {
			continue // the WAN pool has a key of its own
		}
		replaced, err := pool.TakeKeys(keys, m.GossipKeysSince)
		if err != nil {
			return changed, err
		}
		if replaced {
			changed = true
			rec.log.Info("this agent missed a gossip key rotation, and has fetched the current keys from a server",
				"pool", kind.String(), "key", offered)
		}
	}
	return changed, nil
}
