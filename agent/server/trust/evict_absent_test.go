package trust_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/statements"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// setStatus changes the status of a member in the leader's gossip.
func (c *rosterCluster) setStatus(node string, status serf.MemberStatus) {
	list := slices.Clone(c.leader.Raft.Members())
	list[slices.IndexFunc(list, func(m serf.Member) bool { return m.Name == node })].Status = status
	c.leader.Raft.See(list...)
}

// The server b is off and out of Raft when c is evicted. It is a way in until it is back, or revoked.
func TestServerThatMissedAnEviction(t *testing.T) {
	t.Parallel()
	for name, settle := range map[string]func(c *rosterCluster){
		"it comes back": func(c *rosterCluster) { c.setStatus("b", serf.StatusAlive) },
		"it is revoked": func(c *rosterCluster) { c.revoke("b") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			c.publish(c.leader)
			servertest.ShareRaft(c.leader, c.servers[2].Node)
			expect.Eventually(t, "a statement without b", func() bool {
				return c.leader.Trust.Statements.Publish(t.Context()) == nil && len(statements.Newest(c.state()).Servers) == 2
			})
			c.leader.Raft.Operators.AfterRemove = func(string) { servertest.ShareRaft(c.leader) }
			repeat(t, func() {
				c.renewServers()
				// Gossip notices late. Otherwise the eviction would give b 45 seconds to follow the statement without c.
				if _, plan := c.state().SecurePlan(nil); plan != nil && plan.Keys.Phase != wire.KeysSettled {
					c.setStatus("b", serf.StatusFailed)
					followKeyChange(t, c.leader, c.lan)
				}
			})
			c.lead()
			const wayIn = "A quorum with server b, which has missed the eviction. First block c"
			for range 2 {
				reply, err := evictAt(t.Context(), c.leader, "c", true)
				must(t, err)
				wantWayIn(t, reply, wayIn)
				c.wantProblem(wayIn)
				if len(reply.ComeBack) > 0 {
					t.Errorf("the reply promises that %q come back by themselves", reply.ComeBack)
				}
			}
			settle(c)
			reply, err := evictAt(t.Context(), c.leader, "c", true)
			must(t, err)
			wantWayIn(t, reply, "")
			c.wantProblem("")
		})
	}
}

// Two machines run from one image. Whichever has its name in the row, the eviction of the one names the other as shut out.
func TestEvictionNamesTheCopies(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"w2", "w3"}, {"w3", "w2"}} {
		for _, status := range []serf.MemberStatus{serf.StatusAlive, serf.StatusFailed} {
			t.Run(strings.Join(names, " then ")+", "+status.String(), func(t *testing.T) {
				t.Parallel()
				c := startRoster(t, servertest.Options{})
				image := c.admit("image")
				c.admit("db")
				for _, node := range append([]string{"gone", "db"}, names...) { // the first two are no copies
					must(t, c.enlist(image, wire.EnlistRequest{Node: node}))
				}
				other, db := strict(servertest.Client("w3", "10.0.0.3")), strict(servertest.Client("db", "10.0.0.4"))
				other.Status, db.Status = status, serf.StatusFailed
				c.leader.Raft.See(append(c.leader.Raft.Members(), other, db)...)
				if names[1] == "w3" {
					servertest.Register(t, c.leader.Methods, "w2", "")
				}
				reply, err := c.evict(t.Context(), "w2", true)
				must(t, err)
				shutOut := slices.DeleteFunc(slices.Concat(reply.OtherNames, reply.Rejoin), func(name string) bool { return name == "image" })
				if len(shutOut) != 1 || !strings.HasPrefix(shutOut[0], "w3") {
					t.Errorf("the reply says that %q are shut out, want w3", shutOut)
				}
				if promised := fmt.Sprint(reply.ComeBack, reply.Keys.Left, reply.Keys.Away); strings.Contains(promised, "w3") {
					t.Errorf("the reply promises that w3 comes back by itself: %s", promised)
				}
			})
		}
	}
}
