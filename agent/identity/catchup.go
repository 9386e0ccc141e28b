package identity

import (
	"context"
	"crypto/x509"
	"slices"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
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
	stragglers time.Duration // see enroll.Survey
	retryJoin  []string      // see enroll.Agent.Renew

	// The fields below are set only for a running agent.
	lan         *gossip.Pool
	metOtherKey bool   // a peer has used an unknown gossip key
	ownKey      string // the ID of this agent's key
}

// survey asks the servers at addrs for their statements, and stores the result.
func (c *catchUp) survey(ctx context.Context, addrs []string) (enroll.Findings, error) {
	self := c.cfg.Self
	survey, trust := self.Survey(), c.statements.get(self)
	survey.From, survey.Addrs, survey.Stragglers = c.cfg.Source, addrs, c.stragglers
	found := survey.Run(ctx, trust)
	found.Answers = slices.DeleteFunc(found.Answers, func(a enroll.Answer) bool { return a.KeyID != "" && a.KeyID == c.ownKey })
	return found, c.statements.advance(self, trust, found.Trust, found.WasMisled)
}

// addrsWith returns the RPC addresses of servers, and of the servers in the stored statements.
func (c *catchUp) addrsWith(servers []enroll.Server) []string {
	addrs := c.statements.get(c.cfg.Self).Addrs()
	for _, server := range servers {
		addrs = append(addrs, server.Addr)
	}
	return addrs
}

// sources returns the servers at which a renewal may bring something new.
func (c *catchUp) sources(found enroll.Findings) []enroll.Answer {
	statement := found.Trust.Current
	witnesses := found.Witnesses()
	differs := c.cfg.Self.HasOldCAs(statement) || c.differsFromAll(witnesses) || c.missesGossipKey(statement)
	isBehind := differs && c.cfg.isMember()
	if len(witnesses) == 0 {
		return c.sourcesWithoutStatement(found, isBehind)
	}
	return slices.DeleteFunc(witnesses, func(a enroll.Answer) bool {
		// An agent that merely differs from its statement may be ahead of it, and must not go back to a server that was off or cut off.
		hasLog := a.MemberTrust != ""
		seemsCurrent := hasLog && !c.mayHaveNewerKey(found)
		mayBeNewer := seemsCurrent || c.hasRetiredSecret(statement)
		hasNewSecrets := isBehind && mayBeNewer
		return !hasNewSecrets && !c.isLaterStep(a.Step)
	})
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

// hasRetiredSecret reports whether the agent uses a CA or a gossip key that the statement names as an old one.
func (c *catchUp) hasRetiredSecret(statement *roster.Statement) bool {
	if c.lan != nil {
		if key, _ := c.lan.Fingerprints(); slices.Contains(statement.OldGossipKeys, key) {
			return true
		}
	}
	return slices.ContainsFunc(c.cfg.Self.Survey().CAs, func(ca *x509.Certificate) bool { return statement.Retires(tlsutil.FingerprintOf(ca)) })
}

func (c *catchUp) missesGossipKey(statement *roster.Statement) bool {
	return c.lan != nil && statement.MissesGossipKey(c.lan.Fingerprints())
}

func (c *catchUp) mayHaveNewerKey(found enroll.Findings) bool {
	if c.lan == nil {
		return false
	}
	key, _ := c.lan.Fingerprints()
	return found.MayBeOlderThan(key)
}

func (c *catchUp) isLaterStep(step wire.SecureStep) bool {
	return c.cfg.mayMissSteps() && step > wire.ParseSecureStep(c.cfg.Step)
}

// renew renews the certificate at one source after the other, until an answer has brought something new. It returns that answer, which is
// stored, or nil. takeKeys gets each answer, and reports whether its gossip keys were new.
func (c *catchUp) renew(ctx context.Context, found enroll.Findings, takeKeys func(*wire.Membership) (bool, error)) (_ *wire.Membership, err error) {
	self, statement := c.cfg.Self, found.Trust.Current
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

// takeGossipKeys installs the gossip keys of m in the pools, if they are newer than those of the LAN pool.
func (k *Keeper) takeGossipKeys(m *wire.Membership, found enroll.Findings) (changed bool, err error) {
	statement := found.Trust.Current
	lanKey, otherKeys := k.cfg.LAN.Fingerprints()
	if lanKey == "" || len(m.GossipKeys) == 0 || !k.isMember() {
		return false, nil
	}
	replace, offered := (*gossip.Pool).TakeKeys, gossip.Fingerprint(m.GossipKeys[0])
	isBehind := statement.MissesGossipKey(lanKey, otherKeys) && !found.MayBeOlderThan(lanKey)
	if !statement.NamesGossipKey(offered) {
		replace = replaceKeysByDate
	} else if offered != statement.GossipKey || !isBehind {
		return false, nil
	}
	for kind, pool := range k.cfg.Pools() {
		if primary, _ := pool.Fingerprints(); primary != lanKey {
			continue // the WAN pool has a key of its own
		}
		replaced, err := replace(pool, m.GossipKeys, m.GossipKeysSince)
		if err != nil {
			return changed, err
		}
		if replaced {
			changed = true
			k.log.Info("this agent had missed a change of the gossip keys, and has got the present ones from a server",
				"pool", kind.String(), "key", offered)
		}
	}
	return changed, nil
}
