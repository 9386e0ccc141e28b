package call_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server"
	"lictor/agent/server/call"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// createKey has the result true only the first time that it runs.
var createKey = &wire.KVSRequest{Datacenter: "dc1", Op: wire.KVCAS, DirEnt: wire.DirEntry{Key: "k"}}

func sendCopy(ctx context.Context, to *server.Methods, id rpc.WriteID, req *wire.KVSRequest) (result bool, err error) {
	err = to.Call(rpc.WithWriteID(ctx, wire.MethodKVSApply, &id), wire.MethodKVSApply, req, &result)
	return result, err
}

// onlyFirst returns a function whose first call runs fn. Later calls do not wait for it.
func onlyFirst(fn func()) func() {
	var called atomic.Bool
	return func() {
		if !called.Swap(true) {
			fn()
		}
	}
}

// interruptAt calls fault once, "before" or "after" the next commit of a leader.
func interruptAt(leader *servertest.FakeRaft, moment string, fault func()) {
	leader.Locked(func() {
		if moment == "before" {
			leader.BeforeApply = onlyFirst(fault)
		} else {
			leader.AfterApply = onlyFirst(fault)
		}
	})
}

// clientOf returns the calls of a client agent.
func clientOf(t testing.TB, servers ...rpcclient.Target) *rpcroute.Writer {
	return clientWith(t, rpcroute.Options{}, servers...)
}

func clientWith(t testing.TB, o rpcroute.Options, servers ...rpcclient.Target) *rpcroute.Writer {
	pool := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { pool.Close() })
	dc := servers[0].Datacenter
	router := rpcroute.New(dc, pool, o)
	router.SetServers(dc, servers)
	return router.Writer(func() bool { return true })
}

func TestAnInterruptedWriteSucceedsAndHappensOnce(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"client", "client, follower", "follower", "client, other datacenter, follower"} {
		for _, fault := range []string{"connections are cut", "leader dies", "leader pauses"} {
			for _, moment := range []string{"before", "after"} {
				if way == "client" && fault == "leader pauses" {
					continue // a client notices that by its pings, which this leader would answer: see test/chaos
				}
				t.Run(way+"/"+fault+" "+moment+" the commit", func(t *testing.T) {
					t.Parallel()
					interruptWrite(t, way, fault, moment)
				})
			}
		}
	}
}

func interruptWrite(t *testing.T, way, fault, moment string) {
	cluster, nodes := servertest.StartCluster(t, "a", "b", "c")
	leader, follower, next := nodes[0], nodes[1], nodes[2]
	remote := servertest.StartNode(t, &servertest.Cluster{}, "r", servertest.Options{Datacenter: "dc2"})
	remote.Router.SetServers("dc1", []rpcclient.Target{follower.Target})
	answered := make(chan struct{})
	interruptAt(leader.Raft, moment, map[string]func(){
		"connections are cut": func() { leader.Listener.Cut(); follower.Listener.Cut() },
		"leader dies":         func() { cluster.Lead(next.Raft); leader.Listener.Cut() },
		"leader pauses":       func() { cluster.Lead(next.Raft); <-answered },
	}[fault])
	send := map[string]func(context.Context, string, any, any) error{
		"client":                             clientOf(t, leader.Target).Call,
		"client, follower":                   clientOf(t, follower.Target).Call,
		"follower":                           follower.Call,
		"client, other datacenter, follower": clientOf(t, remote.Target).Call,
	}[way]
	var created bool
	err := send(t.Context(), wire.MethodKVSApply, createKey, &created)
	close(answered)
	leader.Stop()
	if entries := next.Raft.AppliedIndex(); err != nil || !created || entries != 1 {
		t.Errorf("got %t, %v, with %d entries", created, err, entries)
	}
}

// No error of a later copy may say that the write has not happened, or make the agent send it without its ID.
func TestALeaderThatCannotKnowSaysSo(t *testing.T) {
	t.Parallel()
	cluster, nodes := servertest.StartCluster(t, "a", "b", "c")
	leader, next := nodes[0], nodes[2]
	leader.Raft.Locked(func() {
		leader.Raft.AfterApply = func() { restoreItself(t, next.Raft); cluster.Lead(next.Raft); leader.Listener.Cut() }
	})
	client := clientOf(t, nodes[1].Target)
	err := client.Call(t.Context(), wire.MethodKVSApply, createKey, nil)
	if entries := next.Raft.AppliedIndex(); !errors.Is(err, wire.ErrOutcomeUnknown) || rpc.Retryable(err) || entries != 1 {
		t.Errorf("got %v, with %d entries", err, entries)
	}
	if err := client.Call(t.Context(), wire.MethodKVSApply, createKey, nil); err != nil {
		t.Errorf("a new write: %v", err)
	}
}

// The next leader has run since before the write began, so it can always tell whether the write has happened.
func TestAWriteSurvivesTheLeaderAfterARollingRestart(t *testing.T) {
	t.Parallel()
	for _, way := range []string{"client", "client, follower", "follower"} {
		for _, sinceRestart := range []string{"nothing", "a write", "an election"} {
			for _, moment := range []string{"before", "after"} {
				t.Run(fmt.Sprintf("%s/%s since the restart/%s the commit", way, sinceRestart, moment), func(t *testing.T) {
					t.Parallel()
					cluster, nodes := servertest.StartCluster(t, "a", "b", "c")
					leader, lagging, next := nodes[0], nodes[1], nodes[2]
					lagging.Raft.Locked(func() { lagging.Raft.Deaf = true })
					servertest.Set(t, leader.Methods, "other", "1")
					restoreItself(t, next.Raft)
					switch sinceRestart {
					case "a write":
						servertest.Set(t, leader.Methods, "other", "2")
					case "an election": // its entry never reaches the state machine
						cluster.SkipTo(next.Raft.AppliedIndex() + 1)
					}
					interruptAt(leader.Raft, moment, func() { cluster.Lead(next.Raft); leader.Listener.Cut() })
					send := map[string]func(context.Context, string, any, any) error{
						"client": clientOf(t, leader.Target).Call, "client, follower": clientOf(t, lagging.Target).Call, "follower": lagging.Call,
					}[way]
					var created bool
					if err := send(t.Context(), wire.MethodKVSApply, createKey, &created); err != nil || !created {
						t.Errorf("got %t, %v", created, err)
					}
				})
			}
		}
	}
}

// The state machine refuses a lock for an unknown session. That holds for all copies, whichever of them has got the entry.
func TestARefusalInTheLogIsDefinite(t *testing.T) {
	t.Parallel()
	lock := &wire.KVSRequest{Datacenter: "dc1", Op: wire.KVLock, DirEnt: wire.DirEntry{Key: "k", Session: call.NewID()}}
	for _, way := range []string{"client", "client, follower", "follower"} {
		for _, moment := range []string{"before", "after"} {
			t.Run(way+"/"+moment+" the commit", func(t *testing.T) {
				t.Parallel()
				cluster, nodes := servertest.StartCluster(t, "a", "b", "c")
				leader, follower, next := nodes[0], nodes[1], nodes[2]
				interruptAt(leader.Raft, moment, func() { cluster.Lead(next.Raft); leader.Listener.Cut() })
				send := map[string]func(context.Context, string, any, any) error{
					"client": clientOf(t, leader.Target).Call, "client, follower": clientOf(t, follower.Target).Call, "follower": follower.Call,
				}[way]
				err := send(t.Context(), wire.MethodKVSApply, lock, new(bool))
				if err == nil || !strings.Contains(err.Error(), "invalid session") || errors.Is(err, wire.ErrOutcomeUnknown) {
					t.Errorf("got %v", err)
				}
			})
		}
	}
}

// In a busy cluster, the leader's memory is shorter than the lifetime of a mark.
func TestAWriteWithAnOldMarkSurvivesALostAnswer(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a", "b")
	leader := nodes[0]
	client := clientWith(t, rpcroute.Options{Rate: 1e-6, Burst: 2}, nodes[1].Target)
	setOther := &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "other"}}
	if err := client.Call(t.Context(), wire.MethodKVSApply, setOther, nil); err != nil {
		t.Fatal(err)
	}
	servertest.Set(t, leader.Methods, "other", "new")
	restoreItself(t, leader.Raft)
	leader.Raft.Locked(func() { leader.Raft.AfterApply = onlyFirst(leader.Listener.Cut) })
	var created bool
	if err := client.Call(t.Context(), wire.MethodKVSApply, createKey, &created); err != nil || !created {
		t.Errorf("got %t, %v", created, err)
	}
}

func TestAWriteWhoseIDIsRefusedCountsOnceForTheRateLimit(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a")
	restoreItself(t, nodes[0].Raft)
	nodes[0].Raft.FSM.RecentWrites().ResumeAfter(math.MaxUint64) // it refuses all IDs
	client := clientWith(t, rpcroute.Options{Rate: 1e-6, Burst: 1}, nodes[0].Target)
	for _, want := range []error{nil, wire.ErrRateLimited} {
		if err := client.Call(t.Context(), wire.MethodKVSApply, createKey, nil); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

// restoreItself does what a restart after a snapshot does to the memory of a server.
func restoreItself(t *testing.T, r *servertest.FakeRaft) {
	var sink servertest.Sink
	f := r.FSM
	snapshot, _ := f.Snapshot()
	defer snapshot.Release()
	if err := errors.Join(snapshot.Persist(&sink), f.Restore(io.NopCloser(&sink))); err != nil {
		t.Error(err)
	}
	f.RecentWrites().ResumeAfter(r.AppliedIndex())
}

func TestALateCopyChangesNothing(t *testing.T) {
	t.Parallel()
	deleteKey := &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: "k"}}
	for name, c := range map[string]struct{ keyExists, forgotten bool }{
		"after an entry": {keyExists: true}, "after an answer without an entry": {}, "after the ID is forgotten": {true, true},
	} {
		e, r := servertest.Alone(t)
		if c.keyExists {
			servertest.Set(t, e, "k", "old")
		}
		for range 2 {
			if _, err := sendCopy(t.Context(), e, rpc.WriteID{InDoubt: true}, deleteKey); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if c.forgotten {
			restoreItself(t, r)
		}
		servertest.Set(t, e, "k", "new")
		sendCopy(t.Context(), e, rpc.WriteID{}, deleteKey)
		if _, entry := e.State().KVSGet(nil, "k"); entry == nil {
			t.Errorf("%s: the late copy has deleted the key", name)
		}
	}
}

func TestASecondCopyMayDeleteAMissingKeyUnderDiskPressure(t *testing.T) {
	t.Parallel()
	e, r := servertest.Alone(t)
	r.Locked(func() { r.Pressure = storage.PressureHigh })
	deleteKey := &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: "k"}}
	if _, err := sendCopy(t.Context(), e, rpc.WriteID{InDoubt: true}, deleteKey); err != nil {
		t.Error(err)
	}
}

func TestAnIDForAnotherLogIsRefused(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Alone(t)
	for _, id := range []rpc.WriteID{{Datacenter: "dc2"}, {After: 1}} {
		if _, err := sendCopy(t.Context(), e, id, createKey); !errors.Is(err, wire.ErrWriteIDRefused) {
			t.Errorf("%+v: %v", id, err)
		}
	}
}

func TestALookupHoldsForOneTerm(t *testing.T) {
	t.Parallel()
	cluster, nodes := servertest.StartCluster(t, "a", "b")
	a, b := nodes[0], nodes[1]
	a.Raft.Locked(func() {
		a.Raft.BeforeApply = onlyFirst(func() {
			cluster.Lead(b.Raft)
			sendCopy(t.Context(), b.Methods, rpc.WriteID{InDoubt: true}, createKey)
			cluster.Lead(a.Raft)
		})
	})
	if created, err := sendCopy(t.Context(), a.Methods, rpc.WriteID{}, createKey); err != nil || !created || a.Raft.AppliedIndex() != 1 {
		t.Errorf("got %t, %v, with %d entries", created, err, a.Raft.AppliedIndex())
	}
}

// slowRaft takes a second for an entry, and goes on if the caller does not wait. It loses the first entry if lose is set.
type slowRaft struct {
	*servertest.FakeRaft
	lose atomic.Bool
}

func (r *slowRaft) Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	if r.lose.Swap(false) {
		r.Cluster.Lead(r.FakeRaft)
		return nil, raft.ErrLeadershipLost
	}
	var result any
	done := make(chan error, 1)
	time.AfterFunc(time.Second, func() {
		var err error
		result, err = r.FakeRaft.Apply(ctx, t, msg)
		done <- err
	})
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestACopyWaitsForAPendingOne(t *testing.T) {
	t.Parallel()
	for _, first := range []string{"waits", "has gone", "is lost with its term"} {
		synctest.Test(t, func(t *testing.T) {
			r, router := servertest.OnlyLeader(t)
			slow := &slowRaft{FakeRaft: r}
			slow.lose.Store(first == "is lost with its term")
			e := servertest.Build(server.Config{
				Datacenter: "dc1", AgentParts: server.AgentParts{Router: router},
				StandIn: server.RaftParts{Raft: slow, State: r.FSM.State, Duties: r, FSM: r.FSM},
			}).Methods
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go sendCopy(ctx, e, rpc.WriteID{}, createKey)
			synctest.Wait()
			if first == "has gone" {
				cancel()
			}
			created, err := sendCopy(t.Context(), e, rpc.WriteID{InDoubt: true}, createKey)
			time.Sleep(time.Minute)
			if err != nil || !created || r.AppliedIndex() != 1 {
				t.Errorf("the first copy %s: got %t, %v, with %d entries", first, created, err, r.AppliedIndex())
			}
		})
	}
}

// BenchmarkWriteID measures a write through a client to three state machines. It has no HTTP, TLS, Raft or disk, so the share of the
// ID is larger than in a cluster.
func BenchmarkWriteID(b *testing.B) {
	for _, name := range []string{"without", "with"} {
		b.Run(name, func(b *testing.B) {
			_, nodes := servertest.StartCluster(b, "a", "b", "c")
			client := clientOf(b, nodes[0].Target)
			client.ServersTakeIDs = func() bool { return name == "with" }
			req := &wire.KVSRequest{Datacenter: "dc1", Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "k", Value: make([]byte, 100)}}
			b.ReportAllocs()
			for b.Loop() {
				req.DirEnt.Flags++
				if err := client.Call(b.Context(), wire.MethodKVSApply, req, new(bool)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
