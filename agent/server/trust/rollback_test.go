package trust_test

import (
	"slices"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the leader's side of a rollback. Package roster tests the conditions.

// lose returns a statement after last that these servers have signed, and that the cluster does not have. change may be nil.
func (c *rosterCluster) lose(last *roster.Statement, signers []*rosterServer, change func(*roster.Facts)) *roster.Statement {
	c.t.Helper()
	facts := roster.Facts{CAs: last.CAs, Signer: last.Signer, Servers: last.Servers, MinNumber: last.Number + 1}
	if change != nil {
		change(&facts)
	}
	lost, err := roster.Next(last, facts, "")
	must(c.t, err)
	lost.Signatures = map[string][]byte{}
	for _, s := range signers {
		lost.Signatures[tlsutil.KeyIDOf(s.TLS.Chain()[0])], err = s.TLS.SignStatement(lost.Text)
		must(c.t, err)
	}
	return lost
}

// show reports a member as diverged at a statement, and returns the newest statement afterwards.
func (c *rosterCluster) show(m machine, own *roster.Statement) *roster.Statement {
	c.t.Helper()
	must(c.t, c.enlist(m, wire.EnlistRequest{Node: "web", Statement: own.Ref(), IsStranded: true, Signed: own.Signed()}))
	return statements.Newest(c.state())
}

func (c *rosterCluster) namesAsDiverged(node string) bool {
	return slices.ContainsFunc(c.leader.Trust.Problems(), func(p wire.Problem) bool {
		return p.Kind == wire.ProblemStranded && slices.Contains(p.Others, node)
	})
}

func losesGossipKey(f *roster.Facts) { f.Keyrings = [][]string{{"lost"}} }

func TestLeaderJumpsOnceAfterARollback(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	web := c.admit("web")
	c.publish(c.leader)
	before := statements.Newest(c.state())
	early := c.lose(before, c.servers, nil)
	late := c.lose(early, c.servers, nil)
	withNewKey := c.lose(late, c.servers, losesGossipKey)

	jump := c.show(web, early)
	for _, again := range []*roster.Statement{early, late, before, jump} {
		if newest := c.show(web, again); newest.Ref() != jump.Ref() || c.namesAsDiverged("web") {
			t.Errorf("after statement %d, the newest is %d, want %d, and the problems are %+v",
				again.Number, newest.Number, jump.Number, c.leader.Trust.Problems())
		}
	}
	if newest := c.show(web, withNewKey); newest.Ref() != jump.Ref() || !c.namesAsDiverged("web") {
		t.Errorf("a member with a lost key leads to statement %d, and the problems are %+v", newest.Number, c.leader.Trust.Problems())
	}

	// These members were off, and the cluster has gone on.
	must(t, c.lan.OnlyKey(gossip.NewKey()))
	c.publish(c.leader)
	newest := statements.Newest(c.state())
	for own, want := range map[*roster.Statement]*roster.Statement{before: newest, early: newest, late: newest, withNewKey: withNewKey} {
		if got := c.follow(own); got.Ref() != want.Ref() {
			t.Errorf("a member comes from statement %d to %d, want %d", own.Number, got.Number, want.Number)
		}
	}
}

// Without a proof that no trust is lost, the leader names the member. It leaves the statement before the loss, once.
func TestLeaderBranchesOffAfterARollback(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		signers int
		change  func(*roster.Facts)
	}{
		"a lost key":        {3, losesGossipKey},
		"a lost revocation": {3, func(f *roster.Facts) { f.Revocations = []*wire.Revocation{{Node: "db"}} }},
		"one stolen server": {1, func(f *roster.Facts) { f.MinNumber = 1 << 60 }},
		"no signatures":     {0, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			web := c.admit("web")
			c.publish(c.leader)
			before := statements.Newest(c.state())
			lost := c.lose(before, c.servers[:test.signers], test.change)
			for range 2 {
				if newest := c.show(web, lost); newest.Number != before.Number+1 || newest.Branch == "" || !c.namesAsDiverged("web") {
					t.Errorf("the newest statement is %+v, and the problems are %+v", newest.Statement, c.leader.Trust.Problems())
				}
			}
			if got := c.follow(lost); got != lost {
				t.Errorf("the member follows to statement %d", got.Number)
			}
		})
	}
}

// The agent was off, so nobody has told the leader of the loss.
func TestJoinTokenOpensNoReplay(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	before := statements.Newest(c.state())
	lost := c.lose(before, c.servers, losesGossipKey)
	joinFrom := func(former *roster.Statement, node string) *roster.Statement {
		m, err := c.join(newNewcomer(t), c.follower, c.token(wire.CreateJoinTokenRequest{}), node, func(r *wire.JoinRequest) {
			r.KeepsKey, r.Statement = true, former.Ref()
		})
		must(t, err)
		return roster.Last([]wire.SignedStatement{*m.Statement})
	}
	for node, former := range map[string]*roster.Statement{"new": nil, "revoked": before} {
		if start := joinFrom(former, node); start.Ref() != before.Ref() {
			t.Errorf("the %s agent causes statement %d", node, start.Number)
		}
	}
	start := joinFrom(lost, "web")
	if got := roster.Follow(start, roster.Offer{Statements: []wire.SignedStatement{*lost.Signed()}}); got != start {
		t.Errorf("a replay leads the agent from statement %d to the lost one", start.Number)
	}
}

// Servers may have signed a draft, so it is published before the jump.
func TestJumpComesAfterADraft(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	web := c.admit("web")
	c.publish(c.leader)
	before := statements.Newest(c.state())
	draft := c.lose(before, nil, nil)
	c.note(state.StatementChange(draft.Number, &wire.SignedStatement{Text: draft.Text}))
	if jump := c.show(web, c.lose(draft, c.servers, nil)); jump.Previous != draft.Hash || c.follow(before).Ref() != jump.Ref() {
		t.Errorf("statement %d comes after %d, want a jump after %d", jump.Number, jump.NumberBefore(), draft.Number)
	}
}

// A jump does not wait for servers that are off. It becomes proven when they are back.
func TestLateSignaturesOfAJump(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	web := c.admit("web")
	c.publish(c.leader)
	lost := c.lose(statements.Newest(c.state()), c.servers, nil)
	for _, s := range c.leader.Raft.Operators.Servers[1:] {
		s.Address = "127.0.0.1:1"
	}
	if c.show(web, lost); c.follow(lost) != lost {
		t.Error("one signature proves the jump")
	}
	for i, s := range c.leader.Raft.Operators.Servers {
		s.Address = c.servers[i].Raft.Addr
	}
	c.publish(c.leader)
	if got, want := c.follow(lost), statements.Newest(c.state()); got.Ref() != want.Ref() {
		t.Errorf("the member comes to statement %d, want %d", got.Number, want.Number)
	}
}
