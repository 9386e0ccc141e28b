package consensus_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/test/harness/expect"
)

// unsteady is a follower whose disk often fails: it refuses every third message with entries.
type unsteady struct {
	last atomic.Uint64 // index of its last entry
	seen int           // messages with entries
}

func (u *unsteady) answer(req *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
	resp := &raft.AppendEntriesResponse{RPCHeader: req.RPCHeader, Term: req.Term, LastLog: u.last.Load()}
	if req.PrevLogEntry > resp.LastLog {
		resp.NoRetryBackoff = true
		return resp
	}
	if n := len(req.Entries); n > 0 {
		if u.seen++; u.seen%3 == 0 {
			return resp
		}
		u.last.Store(req.Entries[n-1].Index)
	}
	resp.Success = true
	return resp
}

// start makes u a follower of lead.
func (u *unsteady) start(t *testing.T, nw *network, lead *server) {
	ln := nw.listen()
	trans := raft.NewNetworkTransportWithLogger(dialer{ln, nw}, 1, 20*time.Second, hclog.NewNullLogger())
	t.Cleanup(func() { trans.Close() })
	go func() {
		for {
			select {
			case rpc := <-trans.Consumer():
				rpc.Respond(u.answer(rpc.Command.(*raft.AppendEntriesRequest)), nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	addr := ln.Addr().String()
	nw.mu.Lock()
	nw.by[addr] = &server{ln: ln, addr: addr}
	nw.mu.Unlock()
	if err := lead.Raft().AddNonvoter(raft.ServerID(addr), raft.ServerAddress(addr), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
}

// A follower that could not write an entry gets it again, and all later ones.
//
// What we rely on in Raft: it works without a pipeline if the transport refuses one.
// Why: a pipeline can block for ever after a follower has refused an entry. See https://github.com/hashicorp/raft/issues/612.
func TestFollowersThatRefusedGetTheRest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		lead := leader(t, nw.start("a", t.TempDir(), alone))
		followers := make([]unsteady, 10)
		for i := range followers {
			followers[i].start(t, nw, lead)
		}
		var writers sync.WaitGroup
		for range 8 {
			writers.Go(func() {
				for range 200 {
					lead.put(t, "an entry")
				}
			})
		}
		writers.Wait()
		for i := range followers {
			expect.Eventually(t, "a follower to have all entries", func() bool { return followers[i].last.Load() == lead.LastIndex() })
		}
	})
}
