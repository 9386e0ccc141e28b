package trust_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A server without a row would get no certificate from the new CA. The eviction waits for it, even while it is down to rejoin, and
// does not advise a rejoin that would end the quorum.
func TestEvictionWaitsForServerWithoutRow(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("make test-long runs it") // the leader gives the server ten seconds to enlist
	}
	const isDown, rejoin, addServer = "manual (this server is down", "created manually: rejoin it", "no server to spare"
	for name, test := range map[string]struct {
		status      serf.MemberStatus // StatusNone means that only the record of lost servers has it
		downVoters  int
		want, avoid string
	}{
		"a server to spare":  {status: serf.StatusAlive, want: rejoin, avoid: addServer},
		"no server to spare": {status: serf.StatusAlive, downVoters: 1, want: addServer, avoid: "-force"},
		"failed":             {status: serf.StatusFailed, want: isDown, avoid: addServer},
		"removed from Raft":  {want: isDown, avoid: addServer},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var c *rosterCluster
			var o servertest.Options
			if test.status != serf.StatusNone {
				m := strict(servertest.ServerMember("manual", "manual", "127.0.0.1:1"))
				m.Status = test.status
				o.Members = []serf.Member{m}
				o.Agents = func() []wire.EncryptionRow {
					return []wire.EncryptionRow{{Node: "manual", ID: "manual", Server: true, Status: test.status.String(), CA: certificates.Fingerprint(c.root)}}
				}
			}
			c = startRoster(t, o)
			raft := &c.leader.Raft.Operators
			raft.AfterRemove = nil
			servers := raft.Servers[:2:2] // a and b
			if test.status == serf.StatusNone {
				lost := c.state().Lost()
				lost.Servers = []wire.LostServer{{Node: "manual", ID: "manual", Address: "127.0.0.1:1"}}
				c.note(lost.Change())
			} else {
				servers = append(servers, &wire.RaftServer{ID: "manual", Node: "manual", Address: "127.0.0.1:1", Voter: true})
			}
			for i := range test.downVoters {
				servers = append(servers, &wire.RaftServer{ID: fmt.Sprint("down-", i), Node: wire.UnknownServer, Address: "127.0.0.1:2", Voter: true})
			}
			raft.SetServers(servers)

			_, err := c.evict(t.Context(), "c", false)
			wantError(t, err, test.want)
			if strings.Contains(fmt.Sprint(err), test.avoid) || c.activeCA().ID != c.root.ID {
				t.Errorf("the CA is replaced, or the error has %q: %v", test.avoid, err)
			}
		})
	}
}

// The advice for a client without a row is a rejoin or an upgrade, and both stop the agent. A new CA in that moment would void its join
// token or its certificate.
func TestEvictionWaitsForClientThatFollowsItsAdvice(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("make test-long runs it") // the leader gives the client ten seconds to enlist
	}
	const isDown = "client (it is down: start it"
	for reason, prepare := range map[string]func(*rosterCluster, *wire.EncryptionRow){
		"created manually": func(c *rosterCluster, r *wire.EncryptionRow) { r.CA = certificates.Fingerprint(c.root) },
		"manually: rejoin": func(c *rosterCluster, r *wire.EncryptionRow) { // it has a row, and still uses its hand-made certificate
			c.admit(r.Node)
			r.CA = certificates.Fingerprint(c.root)
		},
		"not report which CA":      func(*rosterCluster, *wire.EncryptionRow) {},
		"not reported its key yet": func(_ *rosterCluster, r *wire.EncryptionRow) { r.CertIssued = true },
		"cannot follow the servers": func(c *rosterCluster, r *wire.EncryptionRow) {
			c.note(state.DivergedChange(state.DivergedMember{Node: r.Node, HasAsked: true}))
		},
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			var agents atomic.Pointer[[]wire.EncryptionRow]
			show := func(rows ...wire.EncryptionRow) { agents.Store(&rows) }
			show()
			c := startRoster(t, servertest.Options{Agents: func() []wire.EncryptionRow { return slices.Clone(*agents.Load()) }})
			c.leader.Raft.Operators.AfterRemove = nil
			client := wire.EncryptionRow{Node: "client", Status: "alive", Report: &wire.EncryptionReport{}}
			prepare(c, &client)
			show(client)
			defer background(t, c.leader.Trust.Lead)()
			_, err := evictAt(t.Context(), c.leader, "c", false)
			wantError(t, err, reason)

			show() // it has left
			_, err = evictAt(t.Context(), c.leader, "c", false)
			wantError(t, err, isDown)
			if c.activeCA().ID != c.root.ID {
				t.Fatal("the CA was replaced while the client was down")
			}

			c.admit(client.Node)
			show(wire.EncryptionRow{Node: client.Node, Status: "alive", CertIssued: true})
			expect.Eventually(t, "a new CA", func() bool { return c.activeCA().ID != c.root.ID })
		})
	}
}

// Gossip shows the former name of a renamed server as failed for days. Nobody will start a server with that name.
func TestEvictionIgnoresFormerNameOfServer(t *testing.T) {
	t.Parallel()
	for name, id := range map[string]string{"of a server with a row": "renamed", "of a server that is gone": "gone"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			former := strict(servertest.ServerMember("former", id, "127.0.0.1:1"))
			present := strict(servertest.ServerMember("present", "renamed", "127.0.0.1:1"))
			former.Status, present.Status = serf.StatusFailed, serf.StatusFailed
			c := startRoster(t, servertest.Options{Members: []serf.Member{former, present}})
			c.admit("present")
			raft := &c.leader.Raft.Operators
			raft.AfterRemove = nil
			raft.SetServers(append(raft.Servers[:2:2], &wire.RaftServer{ID: "renamed", Node: "former", Address: "127.0.0.1:1"}))
			go c.evict(t.Context(), "c", false)
			expect.Eventually(t, "a new CA", func() bool { return c.activeCA().ID != c.root.ID })
		})
	}
}
