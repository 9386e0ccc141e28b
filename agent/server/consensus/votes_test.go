package consensus_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
)

// forgotten is a connection that a firewall can forget. What is written to it then is lost, or fails.
type forgotten struct {
	net.Conn
	dead func() bool
	err  error
}

func (c forgotten) Write(b []byte) (int, error) {
	if c.dead() {
		return len(b), c.err
	}
	time.Sleep(5 * time.Millisecond) // simulated time: messages overlap, so the pool gets several connections
	return c.Conn.Write(b)
}

// What we rely on in Raft: a repeated request for a vote gets the same answer.
// Why: it asks once, on a connection that may be dead, and perhaps only after it has stored its own vote.
func TestDeadConnectionsDoNotDelayAnElection(t *testing.T) {
	t.Parallel()
	for name, err := range map[string]error{"silent": nil, "reset": net.ErrClosed} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				var servers []*server
				resets := map[*server]*atomic.Int32{} // each makes the server's connections dead
				for i := range 3 {
					count := new(atomic.Int32)
					s := nw.start(fmt.Sprintf("server-%d", i), "", func(c *consensus.Config) {
						nw.expect(3)(c)
						dial := c.Dial
						c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
							conn, dialErr := dial(ctx, addr)
							born := count.Load()
							return forgotten{conn, func() bool { return count.Load() > born }, err}, dialErr
						}
					})
					servers, resets[s] = append(servers, s), count
				}
				first := leader(t, servers...)
				for range 3 {
					first.Raft().VerifyLeader() // sends heartbeats beside the entries
					first.put(t, "x")
				}
				if err := first.TransferLeadership(t.Context(), ""); err != nil {
					t.Fatal(err)
				}
				leader(t, slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s == first })...)
				time.Sleep(time.Second)
				resets[first].Add(1)
				first.StartElection(t.Context())
				time.Sleep(time.Second) // of the fake clock: half an election timeout
				if !first.ReadyForConsistentReads() {
					t.Errorf("the candidate has not committed an entry; it has won: %t", first.IsLeader())
				}
			})
		})
	}
}

// The server stands after a transfer, another one wins that term, and is lost after its first message.
func TestACandidateForgetsALeaderThatIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := scriptedLeader(t, newNetwork(t), t.TempDir())
		l.restores(10)
		l.adds("c", 10)
		l.s.StartElection(t.Context())
		synctest.Wait()
		l.term++
		l.sends(11, 5, 0)
		time.Sleep(time.Minute)
		req := &raft.RequestPreVoteRequest{RPCHeader: l.header(), Term: l.term + 1, LastLogIndex: 12, LastLogTerm: l.term}
		req.ID, req.Addr = []byte("c"), []byte("127.0.0.1:2")
		var resp raft.RequestPreVoteResponse
		if err := l.trans.RequestPreVote("b", raft.ServerAddress(l.s.addr), req, &resp); err != nil || !resp.Granted {
			t.Errorf("%+v, %v", resp, err)
		}
	})
}

// Config.Foreign refuses unknown senders while there is another leader. A leader that is gone must not count.
func TestACandidateFollowsALeaderThatWasAddedMeanwhile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var node atomic.Pointer[consensus.Node]
		nw := newNetwork(t)
		l := scriptedLeader(t, nw, t.TempDir())
		nw.stop(l.s)
		l.s = nw.start("b", t.TempDir(), func(c *consensus.Config) {
			c.Foreign = func(addr string) bool {
				leader, _ := node.Load().Leader()
				return leader != "" && leader != addr
			}
		})
		node.Store(l.s.Node)
		l.restores(10)
		l.adds("c", 10)
		l.s.StartElection(t.Context())
		synctest.Wait()
		l.term++
		l.sends(11, 5, 0)
		req := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: l.term + 1}
		req.ID, req.Addr = []byte("d"), []byte("127.0.0.1:3")
		var resp raft.AppendEntriesResponse
		if l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), req, &resp) == nil {
			t.Fatal("the server accepts an unknown sender beside its leader")
		}
		time.Sleep(10 * time.Minute)
		if err := l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), req, &resp); err != nil || !resp.Success {
			t.Errorf("%+v, %v", resp, err)
		}
	})
}
