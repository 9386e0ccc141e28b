package call_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
)

func blockingGet(e *server.Methods, key string, after uint64, wait time.Duration) <-chan servertest.Answer[wire.IndexedDirEntries] {
	req := &wire.KeyRequest{Key: key, QueryOptions: wire.QueryOptions{MinQueryIndex: after, MaxQueryTime: wait}}
	return servertest.Ask[wire.IndexedDirEntries](context.Background(), e, "KVS.Get", req)
}

func TestBlockingQueryWakesForWhatItWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		servertest.Set(t, e, "a", "1")
		first := servertest.Get(t, e, wire.KeyRequest{Key: "a"})
		if first.Index == 0 || !first.KnownLeader {
			t.Fatalf("meta %+v", first.QueryMeta)
		}
		ch := blockingGet(e, "a", first.Index, time.Minute)
		servertest.Still(t, ch, "nothing has changed")
		servertest.Set(t, e, "b", "1")
		servertest.Register(t, e, "n1", "web")
		servertest.Still(t, ch, "only other things have changed")
		servertest.Set(t, e, "a", "2")
		a := servertest.Now(t, ch, "its key has changed")
		if a.Err != nil || string(a.Reply.Entries[0].Value) != "2" || a.Reply.Index <= first.Index || a.After != 0 {
			t.Errorf("got %+v", a)
		}
	})
}

func TestBlockingQueryLingers(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		linger, wait, wantAfter time.Duration
		want                    string
	}{
		"not at all":           {0, time.Minute, 10 * s, "2"},
		"between two changes":  {s, time.Minute, 11 * s, "2"},
		"over two changes":     {5 * s, time.Minute, 15 * s, "3"},
		"beyond the wait time": {time.Hour, 14 * s, 14 * s, "3"},
		"without a change":     {time.Hour, 5 * s, 5 * s, "1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			e, _ := servertest.Alone(t)
			servertest.Set(t, e, "a", "1")
			req := wire.KeyRequest{Key: "a"}
			req.QueryOptions = wire.QueryOptions{MinQueryIndex: servertest.Get(t, e, req).Index, MaxQueryTime: c.wait, Linger: c.linger}
			ch := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, "KVS.Get", &req)
			time.Sleep(10 * s)
			servertest.Set(t, e, "a", "2")
			time.Sleep(2 * s)
			servertest.Set(t, e, "a", "3")
			a := <-ch
			if want := max(a.After-10*s, 0); a.Reply.Lingered != want {
				t.Errorf("%s: the server says that it has lingered for %s, want %s", name, a.Reply.Lingered, want)
			}
			if a.Err != nil || string(a.Reply.Entries[0].Value) != c.want || a.After.Truncate(s) != c.wantAfter {
				t.Errorf("%s: got %+v, want %s after %s", name, a, c.want, c.wantAfter)
			}
		})
	}
}

func TestBlockingQueryReturnsAtOnceBehindTheIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		servertest.Set(t, e, "a", "1")
		servertest.Set(t, e, "a", "2")
		idx := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
		a := servertest.Now(t, blockingGet(e, "a", idx-1, time.Minute), "the index is past")
		if a.Err != nil || a.Reply.Index != idx {
			t.Errorf("got %+v", a)
		}
	})
}

// An agent gets a new certificate if the list of CAs is not the same as before. So a query that runs twice
// must not name them twice.
func TestBlockingQueryForgetsItsLastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		root, err := authority.New("", "11111111-2222-3333-4444-555555555555").LoadOrCreate()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
			t.Fatal(err)
		}
		first := servertest.AnswerTo[wire.SecurePlanReply](t, e, "Secure.Plan", &wire.SecurePlanRequest{})
		ch := servertest.Ask[wire.SecurePlanReply](t.Context(), e, "Secure.Plan", &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: first.Index, MaxQueryTime: time.Minute}})
		servertest.Still(t, ch, "nothing has changed")
		if done, err := r.Apply(t.Context(), fsm.SecurePlan, &wire.SecurePlan{}); err != nil || done != true {
			t.Fatal(done, err)
		}
		if a := servertest.Now(t, ch, "there is a plan"); a.Err != nil || a.Reply.Plan == nil || !slices.Equal(a.Reply.Roots, []string{root.ID}) {
			t.Errorf("got %+v, want the CA %s once", a, root.ID)
		}
	})
}

// A blocking query can wait for something that does not exist. That it does not exist is
// answered only once.
func TestBlockingQueryForSomethingMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		servertest.Set(t, e, "x", "1")
		missing := servertest.Get(t, e, wire.KeyRequest{Key: "a"})
		if missing.Index == 0 || len(missing.Entries) != 0 {
			t.Fatalf("got %+v", missing)
		}
		ch := blockingGet(e, "a", missing.Index, time.Hour)
		servertest.Set(t, e, "aa", "1")
		servertest.Set(t, e, "b", "1")
		servertest.Still(t, ch, "the key is still not there")
		servertest.Set(t, e, "a", "1")
		if a := servertest.Now(t, ch, "the key is there"); a.Err != nil || len(a.Reply.Entries) != 1 {
			t.Errorf("got %+v", a)
		}
		// The index is older than a delete, so the delete is a change.
		idx := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
		ch = blockingGet(e, "a", idx, time.Hour)
		servertest.AnswerTo[bool](t, e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: "a"}})
		if a := servertest.Now(t, ch, "the key was deleted"); a.Err != nil || len(a.Reply.Entries) != 0 || a.Reply.Index <= idx {
			t.Errorf("got %+v", a)
		}
	})
}

// The index of something missing grows with that of its neighbours. Their changes wake nobody, but the answer
// at the end of the wait has the present index: the next query would return at once with an older one.
func TestBlockingQueryEndsWithThePresentIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		servertest.Set(t, e, "x", "1")
		ch := blockingGet(e, "a", servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index, time.Minute)
		servertest.Set(t, e, "b", "1")
		servertest.Still(t, ch, "the key is still not there")
		now := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
		if a := <-ch; a.Err != nil || a.Reply.Index != now || a.After < time.Minute {
			t.Errorf("got %+v, want the index %d", a, now)
		}
	})
}

func TestBlockingQueryTimes(t *testing.T) {
	for name, row := range map[string]struct{ asked, wait time.Duration }{
		"as asked":  {10 * time.Second, 10 * time.Second},
		"default":   {0, 300 * time.Second},
		"negative":  {-time.Second, 300 * time.Second},
		"too long":  {time.Hour, 600 * time.Second},
		"very soon": {time.Nanosecond, time.Nanosecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, _ := servertest.Alone(t)
				servertest.Set(t, e, "a", "1")
				idx := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
				a := <-blockingGet(e, "a", idx+100, row.asked)
				if a.Err != nil || a.Reply.Index != idx || len(a.Reply.Entries) != 1 {
					t.Errorf("got %+v, want what is there", a)
				}
				if a.After < row.wait || a.After > row.wait+row.wait/16 {
					t.Errorf("returned after %s, want %s and up to a 16th more", a.After, row.wait)
				}
			})
		})
	}
}

func TestBlockingQueryEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Alone(t)
		servertest.Set(t, e, "a", "1")
		idx := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
		ctx, cancel := context.WithCancel(t.Context())
		req := &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{MinQueryIndex: idx}}
		ch := servertest.Ask[wire.IndexedDirEntries](ctx, e, "KVS.Get", req)
		servertest.Still(t, ch, "nothing has happened")
		cancel()
		if a := servertest.Now(t, ch, "its caller has gone"); !errors.Is(a.Err, context.Canceled) {
			t.Errorf("got %+v", a)
		}
	})
}

// A restore wakes all blocking queries. They answer with the new state, even if its index is
// lower.
func TestBlockingQueryWakesForARestoredSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Set(t, e, "a", "old")
		snap, err := r.FSM.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		var s servertest.Sink
		if err := snap.Persist(&s); err != nil {
			t.Fatal(err)
		}
		snap.Release()
		servertest.Set(t, e, "a", "new")
		idx := servertest.Get(t, e, wire.KeyRequest{Key: "a"}).Index
		here, gone := blockingGet(e, "a", idx, 0), blockingGet(e, "b", idx+1, 0)
		servertest.Still(t, here, "nothing has happened")
		servertest.Still(t, gone, "nothing has happened")
		if err := r.FSM.Restore(io.NopCloser(&s.Buffer)); err != nil {
			t.Fatal(err)
		}
		if a := servertest.Now(t, here, "the store was replaced"); a.Err != nil || string(a.Reply.Entries[0].Value) != "old" || a.Reply.Index >= idx {
			t.Errorf("got %+v", a)
		}
		if a := servertest.Now(t, gone, "the store was replaced"); a.Err != nil || a.Reply.Index == 0 {
			t.Errorf("got %+v", a)
		}
	})
}

// Every blocking read returns an index, returns empty lists instead of nil, and wakes for a
// change of its answer.
func TestEveryReadBlocks(t *testing.T) {
	const node, service = "n1", "web"
	dc := func(o wire.QueryOptions) any { return &wire.DCSpecificRequest{QueryOptions: o} }
	onNode := func(o wire.QueryOptions) any { return &wire.NodeSpecificRequest{Node: node, QueryOptions: o} }
	ofService := func(o wire.QueryOptions) any {
		return &wire.ServiceSpecificRequest{ServiceName: service, QueryOptions: o}
	}
	for method, req := range map[string]func(wire.QueryOptions) any{
		"Catalog.ListNodes":        dc,
		"Catalog.ListServices":     dc,
		"Catalog.ServiceList":      dc,
		"Catalog.ServiceNodes":     ofService,
		"Catalog.NodeServices":     onNode,
		"Catalog.NodeServiceList":  onNode,
		"Health.NodeChecks":        onNode,
		"Health.ServiceChecks":     ofService,
		"Health.ServiceNodes":      ofService,
		"Internal.NodeInfo":        onNode,
		"Internal.NodeDump":        dc,
		"Internal.CatalogOverview": dc,
		"Health.ChecksInState": func(o wire.QueryOptions) any {
			return &wire.ChecksInStateRequest{State: wire.HealthAny, QueryOptions: o}
		},
		"Internal.ServiceDump": func(o wire.QueryOptions) any { return &wire.ServiceDumpRequest{QueryOptions: o} },
	} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, _ := servertest.Alone(t)
				servertest.Set(t, e, "k", "v")
				empty := readAny(t, e, method, req(wire.QueryOptions{}))
				if empty == 0 {
					t.Fatal("index 0")
				}
				woken := make(chan uint64, 1)
				go func() { woken <- readAny(t, e, method, req(wire.QueryOptions{MinQueryIndex: empty})) }()
				synctest.Wait()
				servertest.Set(t, e, "k", "v2")
				synctest.Wait()
				if len(woken) > 0 {
					t.Fatal("woken by a key")
				}
				servertest.Register(t, e, node, service)
				synctest.Wait()
				if len(woken) == 0 {
					t.Fatal("not woken by a registration")
				}
				if idx := <-woken; idx <= empty {
					t.Errorf("index %d after %d", idx, empty)
				}
			})
		})
	}
}

// readAny calls a read method with any type of reply, and returns the index.
func readAny(t *testing.T, e *server.Methods, method string, req any) uint64 {
	var reply interface{ Meta() *wire.QueryMeta }
	switch method {
	case "Catalog.ListNodes":
		reply = &wire.IndexedNodes{}
	case "Catalog.ListServices":
		reply = &wire.IndexedServices{}
	case "Catalog.ServiceList":
		reply = &wire.IndexedServiceList{}
	case "Catalog.ServiceNodes":
		reply = &wire.IndexedServiceNodes{}
	case "Catalog.NodeServices":
		reply = &wire.IndexedNodeServices{}
	case "Catalog.NodeServiceList":
		reply = &wire.IndexedNodeServiceList{}
	case "Health.ServiceNodes", "Internal.ServiceDump":
		reply = &wire.IndexedCheckServiceNodes{}
	case "Internal.NodeInfo", "Internal.NodeDump":
		reply = &wire.IndexedNodeDump{}
	case "Internal.CatalogOverview":
		reply = &wire.CatalogOverview{}
	default:
		reply = &wire.IndexedHealthChecks{}
	}
	if err := e.Call(t.Context(), method, req, reply); err != nil {
		t.Errorf("%s: %v", method, err)
	}
	return reply.Meta().Index
}

func TestConsistency(t *testing.T) {
	t.Parallel()
	c, nodes := servertest.StartCluster(t, "a", "b")
	leader, follower := nodes[0], nodes[1]
	servertest.Set(t, follower.Methods, "a", "1") // forwarded
	follower.Raft.Locked(func() { follower.Raft.Deaf, follower.Raft.Contact = true, time.Second })
	servertest.Set(t, leader.Methods, "a", "2")

	for name, row := range map[string]struct {
		o     wire.QueryOptions
		value string
		last  time.Duration
	}{
		"default":             {wire.QueryOptions{}, "2", 0},
		"consistent":          {wire.QueryOptions{RequireConsistent: true}, "2", 0},
		"stale":               {wire.QueryOptions{AllowStale: true}, "1", time.Second},
		"stale enough":        {wire.QueryOptions{AllowStale: true, MaxStaleDuration: time.Minute}, "1", time.Second},
		"too stale":           {wire.QueryOptions{AllowStale: true, MaxStaleDuration: time.Millisecond}, "2", 0},
		"stale or consistent": {wire.QueryOptions{AllowStale: true, RequireConsistent: true}, "2", 0},
	} {
		t.Run(name, func(t *testing.T) {
			got := servertest.Get(t, follower.Methods, wire.KeyRequest{Key: "a", QueryOptions: row.o})
			if string(got.Entries[0].Value) != row.value || got.LastContact != row.last || !got.KnownLeader {
				t.Errorf("got %q with %+v", got.Entries[0].Value, got.QueryMeta)
			}
		})
	}
	leader.Raft.Locked(func() {
		if leader.Raft.Verified != 2 {
			t.Errorf("leadership was verified %d times, want 2: once for each consistent read", leader.Raft.Verified)
		}
	})

	// Without its lease, the leader asks the others before each read.
	leader.Raft.Locked(func() { leader.Raft.NoLease = true })
	servertest.Get(t, leader.Methods, wire.KeyRequest{Key: "a"})
	leader.Raft.Locked(func() {
		leader.Raft.NoLease = false
		if leader.Raft.Verified != 3 {
			t.Error("a leader without its lease has answered a read on its own")
		}
	})

	// Just after its start, a server does not have its whole state. It forwards stale
	// reads to the leader.
	follower.Raft.Locked(func() { follower.Raft.Early = true })
	got := servertest.Get(t, follower.Methods, wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{AllowStale: true}})
	if string(got.Entries[0].Value) != "2" || !got.KnownLeader {
		t.Errorf("after a start: %+v", got)
	}

	// Without a leader, it waits for one, and then answers stale reads itself. The answer says that it is old.
	c.Lead(nil)
	for _, limit := range []time.Duration{0, time.Minute} {
		got = servertest.Get(t, follower.Methods, wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{AllowStale: true, MaxStaleDuration: limit}})
		if string(got.Entries[0].Value) != "1" || got.KnownLeader || got.LastContact != time.Second {
			t.Errorf("at most %s old: %+v", limit, got)
		}
	}
	req := wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{AllowStale: true, MaxStaleDuration: time.Millisecond}}
	if err := follower.Call(t.Context(), "KVS.Get", &req, &got); !errors.Is(err, wire.ErrNoLeader) {
		t.Errorf("too old: %+v, %v", got, err)
	}
	// If it does not know how much of its log is committed, it must not say that a key does not exist.
	follower.Raft.Locked(func() { follower.Raft.Crashed = true })
	req.MaxStaleDuration = 0
	if err := follower.Call(t.Context(), "KVS.Get", &req, &got); !errors.Is(err, wire.ErrNoLeader) {
		t.Errorf("after a crash: %+v, %v", got, err)
	}
	servertest.AnswerTo[wire.RaftConfiguration](t, follower.Methods, "Operator.RaftGetConfiguration", &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{AllowStale: true}})
}

// A leader answers no consistent read if it has not applied all acknowledged writes, or
// if it is no longer the leader.
func TestReadsWaitForALeaderThatIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Set(t, e, "a", "1")
		r.Locked(func() { r.NotReady = true })
		ch := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, "KVS.Get", &wire.KeyRequest{Key: "a"})
		write := servertest.Ask[bool](t.Context(), e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "b"}})
		servertest.Still(t, ch, "the leader is not ready")
		servertest.Still(t, write, "the leader is not ready")
		time.Sleep(time.Second)
		r.Locked(func() { r.NotReady = false })
		if a := <-ch; a.Err != nil || len(a.Reply.Entries) != 1 {
			t.Errorf("got %+v", a)
		}
		if a := <-write; a.Err != nil {
			t.Errorf("got %+v", a)
		}

		r.Locked(func() { r.Refuse = errors.New("leadership lost") })
		a := <-servertest.Ask[wire.IndexedDirEntries](t.Context(), e, "KVS.Get", &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{RequireConsistent: true}})
		if a.Err == nil || a.After != 7*time.Second {
			t.Errorf("a leader that a majority does not follow answered: %+v", a)
		}
	})
}

func TestNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		r.Cluster.Lead(nil)
		a := <-servertest.Ask[bool](t.Context(), e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}})
		if !errors.Is(a.Err, wire.ErrNoLeader) || a.Err.Error() != "No cluster leader" || a.After != 7*time.Second {
			t.Errorf("got %v after %s, want %v after the hold timeout", a.Err, a.After, wire.ErrNoLeader)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if a := <-servertest.Ask[wire.IndexedDirEntries](ctx, e, "KVS.Get", &wire.KeyRequest{Key: "a"}); a.Err == nil || a.After != time.Second {
			t.Errorf("got %+v, want the end of the caller's own time", a)
		}
		// A leader is elected in time.
		ch := servertest.Ask[bool](t.Context(), e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}})
		time.Sleep(3 * time.Second)
		r.Cluster.Lead(r)
		if a := <-ch; a.Err != nil {
			t.Errorf("got %+v", a)
		}
		r.Locked(func() {
			if r.Applies != 1 {
				t.Errorf("%d entries, want 1", r.Applies)
			}
		})
	})
}

// A caller has seen a key on the leader, and waits at a server that does not have the key yet. That server applies the write and
// the delete together. The key is missing before and after, but that is news to the caller.
func TestBlockingQueryIsAheadOfItsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Set(t, e, "other", "1")
		o := wire.QueryOptions{AllowStale: true, MinQueryIndex: r.AppliedIndex() + 1}
		get := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: o})
		list := servertest.Ask[wire.IndexedDirEntries](t.Context(), e, wire.MethodKVSList, &wire.KeyRequest{Key: "a", QueryOptions: o})
		servertest.Still(t, get, "the server is behind the caller")
		w := r.FSM.State().Begin()
		for i, op := range []wire.KVOp{wire.KVSet, wire.KVDelete} {
			if _, err := w.KVS(o.MinQueryIndex+uint64(i), op, &wire.DirEntry{Key: "a"}); err != nil {
				t.Fatal(err)
			}
		}
		w.Commit()
		for _, query := range []<-chan servertest.Answer[wire.IndexedDirEntries]{get, list} {
			if a := servertest.Now(t, query, "the key was deleted"); a.Err != nil || len(a.Reply.Entries) > 0 {
				t.Errorf("got %+v", a)
			}
		}
	})
}
