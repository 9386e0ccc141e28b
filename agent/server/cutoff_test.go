package server_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// cutOff takes the leader away from a server, whoever leads. It returns when the server has noticed that.
func (s *trio) cutOff(n *servertest.Node) {
	n.Raft.Locked(func() { n.Raft.CutOff, n.Raft.Deaf, n.Raft.Contact = true, true, lagAge })
	n.Observe(s.t.Context())
}

// clientOf returns the router of a client agent that knows two servers, and uses the first.
func (s *trio) clientOf(first, second *servertest.Node, hold time.Duration) *rpcroute.Router {
	router := rpcroute.New("dc1", s.c.Pool, rpcroute.Options{HoldTimeout: hold})
	router.SetServers("dc1", []rpcclient.Target{first.Target, second.Target})
	router.Avoid("dc1", second.Target.Name)
	return router
}

// On the minority side, a stale query waits to its end, and any other one fails after the hold timeout of the client.
func TestQueriesWhenAllServersAreCutOff(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		s.cluster.Lead(nil)
		s.cutOff(s.b)
		s.cutOff(s.c)
		client := s.clientOf(s.b, s.c, time.Millisecond)
		get := func(o wire.QueryOptions) (reply wire.IndexedDirEntries, err error) {
			o.MinQueryIndex = 1 << 40
			req := withOptions(&wire.KeyRequest{Key: "dir/a"}, o)
			return reply, client.Call(servertest.Context(t), wire.MethodKVSGet, req, &reply, rpcroute.CallOptions{})
		}
		const wait = 400 * time.Millisecond // the server hands the query back once
		begun := time.Now()
		if _, err := get(wire.QueryOptions{AllowStale: true, MaxQueryTime: wait}); err != nil || time.Since(begun) < wait {
			t.Errorf("a stale query, after %s: %v", time.Since(begun), err)
		}
		if _, err := get(wire.QueryOptions{MaxQueryTime: time.Hour}); !errors.Is(err, wire.ErrNoLeader) {
			t.Errorf("a query for the leader: %v", err)
		}
	})
}

// A query of a server's own users outlasts the hold timeout only while that server finds a majority of the voters without a leader.
func TestOwnQueriesWaitForAnElection(t *testing.T) {
	for name, row := range map[string]struct {
		otherVotes bool // a server that this one does not reach
		wait       time.Duration
		want       error
	}{
		"a majority":    {false, 2 * time.Minute, nil},
		"no majority":   {true, 2 * time.Minute, wire.ErrNoLeader},
		"the wait ends": {false, 20 * time.Second, wire.ErrNoLeader},
	} {
		synctest.Test(t, func(t *testing.T) {
			e, r := servertest.Alone(t)
			r.See(servertest.ServerMember(r.ID, r.ID, r.Addr))
			r.Operators.SetServers([]*wire.RaftServer{{ID: r.ID, Address: r.Addr, Voter: true}, {Address: "10.0.0.2:8300", Voter: row.otherVotes}})
			go e.Monitor(t.Context())
			o := wire.QueryOptions{RequireConsistent: true, MinQueryIndex: 1 << 40, MaxQueryTime: row.wait}
			query := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: o})
			r.Cluster.Lead(nil)
			r.Locked(func() { r.Contact = lagAge })
			time.Sleep(time.Minute)

			o.LeaveAfter = time.Second // as a client agent sends it
			err := e.Call(t.Context(), wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: o}, nil)
			if !errors.Is(err, wire.ErrCutOff) || !strings.Contains(err.Error(), r.Addr) {
				t.Errorf("%s: a client does not learn the voters from %v", name, err)
			}
			r.Cluster.Lead(r)
			if a := <-query; !errors.Is(a.Err, row.want) {
				t.Errorf("%s: %v after %s", name, a.Err, a.After)
			}
		})
	}
}

// A server that is cut off, and knows of no leader elsewhere, does not use up the time in which a client could ask the others.
func TestCutOffServerGivesCallsBack(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		alone := servertest.StartNode(t, s.cluster, "d", servertest.Options{Network: &s.network, Hold: time.Hour})
		s.cluster.Lead(nil)
		s.cutOff(alone)
		for method, req := range map[string]any{
			wire.MethodKVSGet:   &wire.KeyRequest{Key: "a"},
			wire.MethodKVSApply: &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}},
		} {
			if err := s.c.Pool.Call(servertest.Context(t), alone.Target, method, req, nil); !errors.Is(err, wire.ErrNoLeader) {
				t.Errorf("%s: %v", method, err)
			}
		}
	})
}

// A query does not go on waiting at a server whose state has become older than the query allows.
func TestWaitingQueryKeepsItsMaxStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		o := wire.QueryOptions{AllowStale: true, MaxStaleDuration: 10 * time.Second, MinQueryIndex: 1 << 40, MaxQueryTime: 10 * time.Minute}
		query := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: o})
		r.Cluster.Lead(nil)
		for age := time.Second; age <= 20*time.Second; age += time.Second {
			if age <= o.MaxStaleDuration {
				servertest.Still(t, query, "the state is fresh enough")
			}
			r.Locked(func() { r.Contact = age })
			e.Observe(t.Context())
			time.Sleep(time.Second)
		}
		if a := servertest.Now(t, query, "the state is too old"); !errors.Is(a.Err, wire.ErrNoLeader) {
			t.Errorf("got %+v", a)
		}
	})
}

// A query leaves a server that has lost the lead at once, and not at the next round of the monitor.
func TestQueryNoticesAnElectionAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		go e.Monitor(t.Context())
		o := wire.QueryOptions{MinQueryIndex: 1 << 40}
		query := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: o})
		r.Cluster.Lead(nil)
		if a := <-query; !errors.Is(a.Err, wire.ErrNoLeader) || a.After != 7*time.Second {
			t.Errorf("got %+v, want an error after the hold timeout", a)
		}
	})
}

// A follower sends a query to the leader again each time that their connection ends, with a new hold timeout.
func TestForwardedQueryOutlivesItsConnections(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		const hold = 500 * time.Millisecond // leaves time for another attempt if a connection ends before the query has waited on it
		follower := servertest.StartNode(t, s.cluster, "d", servertest.Options{Network: &s.network, Hold: hold})
		req := withOptions(&wire.KeyRequest{Key: "new"}, wire.QueryOptions{MinQueryIndex: filledAt, MaxQueryTime: time.Hour})
		done := make(chan error, 1)
		reads := s.reads[s.a].Load()
		go func() { done <- follower.Call(servertest.Context(t), wire.MethodKVSGet, req, nil) }()
		for range 2 {
			expect.Eventually(t, "the query reaches the leader", func() bool { return s.reads[s.a].Load() != reads || len(done) > 0 })
			// After this, the query counts as having waited, and an earlier hold timeout is over.
			time.Sleep(hold + 150*time.Millisecond)
			reads = s.reads[s.a].Load()
			s.a.Listener.Cut()
		}
		s.write(fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "new"}})
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A caller hears of a write, and a restore takes the write back before the caller asks again. No query sleeps through that.
func TestQueriesDoNotMissARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Bootstrapped(t)
		snap, err := r.FSM.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		defer snap.Release()
		write := func() uint64 {
			if _, err := r.Apply(t.Context(), fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "x"}}); err != nil {
				t.Fatal(err)
			}
			return r.AppliedIndex()
		}
		written := write()
		var saved servertest.Sink
		if err := errors.Join(snap.Persist(&saved), r.FSM.Restore(io.NopCloser(&saved.Buffer))); err != nil {
			t.Fatal(err)
		}
		later := write()
		for _, q := range blockingQueries() {
			ask := func(index uint64) chan error {
				done := make(chan error, 1)
				go func() {
					done <- e.Call(t.Context(), q.method, withOptions(q.req, wire.QueryOptions{MinQueryIndex: index}), nil)
				}()
				synctest.Wait()
				return done
			}
			if len(ask(written)) == 0 {
				t.Errorf("%s waits with an index from before the restore", q.method)
			}
			if len(ask(later)) > 0 {
				t.Errorf("%s does not wait with an index from after the restore", q.method)
			}
		}
	})
}

// A stream tells its client about a restore, also if it is opened later.
func TestStreamsNameTheLastRestore(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		s.write(fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "x"}})
		replaceState(t, s.b.Raft)
		for next := s.follow(s.b, false); ; {
			event, err := next()
			if err != nil {
				t.Fatal(err)
			}
			if event.EndOfSnapshot {
				if want := s.b.Raft.AppliedIndex(); event.RestoredAt != want {
					t.Errorf("restored at %d, want %d", event.RestoredAt, want)
				}
				return
			}
		}
	})
}
