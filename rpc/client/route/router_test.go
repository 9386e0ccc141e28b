package route_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/internal/limit"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

const mib = 1 << 20

// voters are servers that note which of them were called, and say who leads.
type voters struct {
	mu      sync.Mutex // guards the fields below
	called  []string
	leader  string // as Status.Leader says it
	targets []rpcclient.Target
}

func startVoters(t *testing.T, n int) *voters {
	t.Helper()
	v := &voters{}
	for i := range n {
		name := fmt.Sprintf("server%d", i)
		note := func(_ context.Context, c *rpcserver.Call) error {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.called = append(v.called, name)
			return c.Reply(rpctest.Echo{})
		}
		_, target := rpctest.Serve(t, rpcserver.Config{Table: rpcserver.Table{
			"KVS.Get":     {Access: wire.AllowAll, Handle: note},
			"Status.Ping": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(nil) }},
			"Status.Leader": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
				v.mu.Lock()
				defer v.mu.Unlock()
				return c.Reply(v.leader)
			}},
			"KVS.List": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
				v.mu.Lock()
				defer v.mu.Unlock()
				v.called = append(v.called, name)
				if len(v.called) == 1 {
					return wire.ErrNoLeader
				}
				return c.Reply(rpctest.Echo{})
			}},
		}})
		target.Name = name
		v.targets = append(v.targets, target)
	}
	return v
}

// take returns who was called since the last time.
func (v *voters) take() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	called := v.called
	v.called = nil
	return called
}

func callLeader(t *testing.T, r *rpcroute.Router, method string) {
	t.Helper()
	if err := r.Call(rpctest.WithTimeout(t), method, rpctest.Echo{}, nil, rpcroute.CallOptions{}); err != nil {
		t.Fatal(err)
	}
}

func TestCallPrefersTheLeader(t *testing.T) {
	v := startVoters(t, 3)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
	r.SetServers("dc1", v.targets)
	for _, name := range []string{"server2", "server0", "server1"} {
		r.SetLeader(name)
		callLeader(t, r, "KVS.Get")
		if got := v.take(); !slices.Equal(got, []string{name}) {
			t.Errorf("%s leads, %v were called", name, got)
		}
	}
	// A request that any server may answer goes to the one in use, leader or not.
	use := r.Servers("dc1")[0].Name
	stale := &wire.KeyRequest{QueryOptions: wire.QueryOptions{AllowStale: true}}
	for range 3 {
		if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", stale, nil, rpcroute.CallOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if got := v.take(); !slices.Equal(got, []string{use, use, use}) {
		t.Errorf("%s is in use, %v were called", use, got)
	}
	for _, name := range []string{"", "gone"} {
		r.SetLeader(name)
		callLeader(t, r, "KVS.Get")
		if got := v.take(); !slices.Equal(got, []string{use}) {
			t.Errorf("leader %q: %v were called, not %s", name, got, use)
		}
	}
}

// Servers come and go, and lead in turn, while others call them. All calls are answered.
func TestServersChangeDuringCalls(t *testing.T) {
	v := startVoters(t, 3)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
	r.SetServers("dc1", v.targets)
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for range 50 {
				if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", rpctest.Echo{}, nil, rpcroute.CallOptions{}); err != nil {
					t.Errorf("a call failed: %v", err)
					return
				}
				if list := r.Servers("dc1"); len(list) < 2 || !slices.Contains(r.Datacenters(), "dc1") {
					t.Errorf("the servers are %v, want at least two", list)
				}
			}
		})
	}
	all.Go(func() {
		for i := range 200 {
			gone := i % len(v.targets)
			r.SetServers("dc1", slices.Delete(slices.Clone(v.targets), gone, gone+1))
			r.SetLeader(v.targets[gone].Name)
			r.Avoid("dc1", v.targets[(i+1)%len(v.targets)].Name)
			r.SetServers("dc2", v.targets[:1])
			r.SetServers("dc1", v.targets)
			r.Forget("dc2")
		}
	})
	all.Wait()
}

// A server that was said to lead and says that nobody does is not asked first
// again.
func TestCallAfterAWrongHint(t *testing.T) {
	v := startVoters(t, 3)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
	r.SetServers("dc1", v.targets)
	wrong := r.Servers("dc1")[1].Name
	r.SetLeader(wrong)
	callLeader(t, r, "KVS.List")
	got := v.take()
	if len(got) != 2 || got[0] != wrong || got[1] == wrong {
		t.Errorf("called %v, the wrong leader was %s", got, wrong)
	}
	callLeader(t, r, "KVS.Get")
	if got := v.take(); len(got) != 1 || got[0] == wrong {
		t.Errorf("then called %v", got)
	}
}

func TestCallWithADeadLeader(t *testing.T) {
	v := startVoters(t, 2)
	dead := rpcclient.Target{Addr: "127.0.0.1:1", Datacenter: "dc1", Name: "dead"}
	// No pause: each server is tried once, at once, wherever the dead one is.
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: time.Hour})
	for range 5 {
		r.SetServers("dc1", nil)
		r.SetServers("dc1", append(slices.Clone(v.targets), dead))
		r.SetLeader("dead")
		callLeader(t, r, "KVS.Get")
		callLeader(t, r, "KVS.Get")
		if got := v.take(); len(got) != 2 || got[0] != got[1] {
			t.Errorf("called %v", got)
		}
	}
	r = rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 1})
	r.SetServers("dc1", []rpcclient.Target{dead})
	r.SetLeader("dead")
	if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", rpctest.Echo{}, nil, rpcroute.CallOptions{}); err == nil || errors.Is(err, wire.ErrNoServers) {
		t.Errorf("only a dead leader: %v", err)
	}
}

func TestCallInALargeCluster(t *testing.T) {
	v := startVoters(t, 3)
	nodes := 0
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{Nodes: func() int { return nodes }})
	r.SetServers("dc1", v.targets)
	for _, nodes = range []int{512, 513} { // the servers stay the same while the cluster grows
		list := r.Servers("dc1")
		r.SetLeader(list[1].Name)
		callLeader(t, r, "KVS.Get")
		want := list[1].Name
		if nodes > 512 {
			want = list[0].Name
		}
		if got := v.take(); !slices.Equal(got, []string{want}) {
			t.Errorf("%d nodes: %v were called, not %s", nodes, got, want)
		}
	}
}

// A router that follows the leader asks when servers come, and again when the
// leader does not answer.
func TestRouterAsksWhoLeads(t *testing.T) {
	t.Parallel()
	v := startVoters(t, 3)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{FollowLeader: true})
	r.SetServers("dc1", v.targets)
	says := func(want rpcclient.Target) {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.leader = want.Addr
	}
	hears := func(ctx context.Context, want rpcclient.Target) {
		t.Helper()
		for {
			callLeader(t, r, "KVS.Get")
			if got := v.take(); got[0] == want.Name {
				return
			}
			select {
			case <-ctx.Done():
				t.Fatalf("%s was never asked first", want.Name)
			case <-time.After(time.Millisecond):
			}
		}
	}
	first := r.Servers("dc1")[2]
	says(first)

	ctx, stop := context.WithCancel(rpctest.WithTimeout(t))
	var run sync.WaitGroup
	run.Go(func() { r.Run(ctx) })
	defer run.Wait()
	defer stop()
	hears(ctx, first)

	next := r.Servers("dc1")[1]
	says(next)
	r.SetServers("dc1", slices.DeleteFunc(r.Servers("dc1"), func(t rpcclient.Target) bool { return t == first }))
	dead := rpcclient.Target{Addr: "127.0.0.1:1", Datacenter: "dc1", Name: first.Name} // it came back elsewhere, and died
	r.SetServers("dc1", append(r.Servers("dc1"), dead))
	hears(ctx, next)
}

// With FailFast, Call does not wait for the hold timeout.
func TestCallWithFailFast(t *testing.T) {
	v := startVoters(t, 2)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: time.Hour})
	call := func(dc, method string) error {
		return r.Call(rpctest.WithTimeout(t), method, rpctest.Echo{}, nil, rpcroute.CallOptions{Datacenter: dc, FailFast: true})
	}
	if err := call("", "KVS.Get"); !errors.Is(err, wire.ErrNoServers) {
		t.Errorf("without servers: %v", err)
	}
	if err := call("dc9", "KVS.Get"); !errors.Is(err, wire.ErrNoPath) {
		t.Errorf("to a datacenter that nobody knows: %v", err)
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and says nothing
	if err != nil {
		t.Fatal(err)
	}
	gone := rpcclient.Target{Name: "gone", Datacenter: "dc1", Addr: silent.Addr().String()}
	r.SetServers("dc1", []rpcclient.Target{gone, v.targets[0]})
	if err := call("", "KVS.Get"); err != nil || !slices.Equal(v.take(), []string{"server0"}) {
		t.Errorf("beside a silent server: %v", err)
	}
	silent.Close()
	gone.Datacenter = "dc2"
	r.SetServers("dc2", []rpcclient.Target{gone})
	if err := call("dc2", "KVS.Get"); !errors.Is(err, wire.ErrRemoteDCUnreachable) {
		t.Errorf("to a datacenter whose server is gone: %v", err)
	}
	if err := call("", "KVS.List"); err == nil || !strings.Contains(err.Error(), wire.ErrNoLeader.Error()) {
		t.Errorf("what a server answers is tried again: %v", err)
	}
}

// Nobody waits for another datacenter in which no server takes a connection. One that does is enough.
func TestADatacenterThatIsDown(t *testing.T) {
	t.Parallel()
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 24 * time.Hour})
	_, alive := rpctest.Serve(t, rpcserver.Config{})
	alive.Datacenter = "dc2"
	down := []rpcclient.Target{{Name: "a", Datacenter: "dc2", Addr: "127.0.0.1:1"}, {Name: "b", Datacenter: "dc2", Addr: "127.0.0.2:1"}}
	for _, step := range []struct {
		servers []rpcclient.Target
		want    error
	}{
		{down, wire.ErrRemoteDCUnreachable},
		{append(down, alive), nil},
		{nil, wire.ErrRemoteDCUnreachable}, // gossip says that all have failed
	} {
		r.SetServers("dc2", step.servers)
		ctx := rpctest.WithTimeout(t)
		if err := r.Call(ctx, "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{Datacenter: "dc2"}); !errors.Is(err, step.want) || ctx.Err() != nil {
			t.Errorf("with %d servers: %v, want %v before the caller gives up (%v)", len(step.servers), err, step.want, ctx.Err())
		}
	}
}

// If all servers of this datacenter refuse connections, a stale read fails at once. Blocking queries and calls that need a leader wait.
func TestOwnServersThatAreDown(t *testing.T) {
	t.Parallel()
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 24 * time.Hour})
	r.SetServers("dc1", []rpcclient.Target{{Name: "a", Datacenter: "dc1", Addr: "127.0.0.1:1"}})
	for _, row := range []struct {
		method string
		o      wire.QueryOptions
		waits  bool
	}{
		{"Status.Leader", wire.QueryOptions{}, false},
		{"Catalog.ListNodes", wire.QueryOptions{AllowStale: true}, false},
		{"Catalog.ListNodes", wire.QueryOptions{AllowStale: true, MinQueryIndex: 1}, true},
		{"Catalog.ListNodes", wire.QueryOptions{}, true},
		{"KVS.Apply", wire.QueryOptions{}, true},
	} {
		ctx, cancel := context.WithCancel(rpctest.WithTimeout(t))
		if row.waits {
			time.AfterFunc(100*time.Millisecond, cancel)
		}
		err := r.Call(ctx, row.method, &wire.DCSpecificRequest{QueryOptions: row.o}, nil, rpcroute.CallOptions{})
		if waited := ctx.Err() != nil; err == nil || waited != row.waits {
			t.Errorf("%s with %+v: %v, waited: %t", row.method, row.o, err, waited)
		}
		cancel()
	}
}

// The first pause of this router would take over half an hour.
func TestCallGoesOnWhenTheFirstServerIsFound(t *testing.T) {
	t.Parallel()
	v := startVoters(t, 1)
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 24 * time.Hour})
	time.AfterFunc(100*time.Millisecond, func() { r.SetServers("dc1", v.targets) })
	callLeader(t, r, "KVS.Get")
}

func TestIsReachable(t *testing.T) {
	t.Parallel()
	dead, live := rpcclient.Target{Name: "dead", Datacenter: "dc1", Addr: "127.0.0.1:1"}, startVoters(t, 1).targets[0]
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
	for name, row := range map[string]struct {
		servers []rpcclient.Target
		want    bool
	}{"none": {nil, false}, "dead": {[]rpcclient.Target{dead}, false}, "dead and live": {[]rpcclient.Target{dead, live}, true}} {
		r.SetServers("dc1", row.servers)
		_ = r.Call(rpctest.WithTimeout(t), "Status.Leader", &wire.DCSpecificRequest{}, new(string), rpcroute.CallOptions{FailFast: row.servers == nil})
		if got := r.IsReachable("dc1"); got != row.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// A blocking query that has waited for longer than the hold time when its server stops
// still has that time to find another one, which may not know the new leader yet.
func TestHoldTimeOfBlockingQueries(t *testing.T) {
	t.Parallel()
	const hold = time.Second
	var calls atomic.Int32
	table := rpcserver.Table{
		"Status.Ping": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(nil) }},
		"KVS.Get": {Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
			switch n := calls.Add(1); {
			case n == 1:
				select {
				case <-ctx.Done():
				case <-time.After(hold + hold/2):
				}
				return wire.ErrStopping
			case n == 2:
				return wire.ErrNoLeader
			}
			return c.Reply(nil)
		}},
	}
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: hold})
	var targets []rpcclient.Target
	for i := range 2 {
		_, target := rpctest.Serve(t, rpcserver.Config{Table: table})
		target.Name = fmt.Sprintf("server%d", i)
		targets = append(targets, target)
	}
	r.SetServers("dc1", targets)
	args := &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1}}
	if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", args, nil, rpcroute.CallOptions{}); err != nil {
		t.Error(err)
	}
}

// A server of Consul has its own words for a write that it has not begun. One that it may have done is not sent again.
func TestWritesThatConsulRefuses(t *testing.T) {
	t.Parallel()
	for answer, again := range map[string]bool{
		"raft apply failed: leadership transfer in progress":                                                true,
		"rpc error making call: node is not the leader":                                                     true,
		"rpc error getting client: failed to get conn: dial tcp 10.0.0.1:8300: connect: connection refused": true,
		"leadership lost while committing log":                                                              false,
		"rpc error making call: EOF":                                                                        false,
	} {
		var calls atomic.Int32
		table := rpcserver.Table{"KVS.Apply": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
			if calls.Add(1) == 1 {
				return wire.Error(answer)
			}
			return c.Reply(nil)
		}}}
		_, target := rpctest.Serve(t, rpcserver.Config{Table: table})
		r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 7 * time.Second})
		r.SetServers("dc1", []rpcclient.Target{target})
		if err := r.Call(rpctest.WithTimeout(t), "KVS.Apply", rpctest.Echo{}, nil, rpcroute.CallOptions{}); (err == nil) != again {
			t.Errorf("after %q: %v", answer, err)
		}
	}
}

// A read is sent again if a server of Consul has lost the leader to which it has forwarded it, or stops during it.
func TestAReadThatConsulHasLost(t *testing.T) {
	t.Parallel()
	for _, answer := range []string{
		"rpc error making call: EOF", "rpc error making call: stream closed", "shutdown waiting for leader", "raft is already shutdown",
		"leadership lost while committing log", "rpc error making call: leadership lost while committing log",
	} {
		t.Run(answer, func(t *testing.T) {
			t.Parallel()
			var calls atomic.Int32
			table := rpcserver.Table{"KVS.Get": {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error {
				if calls.Add(1) == 1 {
					return wire.Error(answer)
				}
				return nil
			}}}
			_, target := rpctest.Serve(t, rpcserver.Config{Table: table})
			r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
			r.SetServers("dc1", []rpcclient.Target{target})
			callLeader(t, r, "KVS.Get")
		})
	}
}

// A server that is short of memory discards a request. The call then waits its turn, also beyond the hold timeout.
func TestCallsWaitForTheMemoryOfAServer(t *testing.T) {
	t.Parallel()
	const refusalsToOutlast = 8 // the pauses between them are more than a hold timeout
	budget, refusals := rpc.NewBudget(mib, mib), 0
	other := rpc.Reservation{Budget: budget}
	if err := other.Cover(mib); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	_, target := rpctest.Serve(t, rpcserver.Config{
		Table:  rpcserver.Table{"KVS.Apply": {Access: wire.AllowAll, Body: rpcserver.AnyBody, Handle: func(context.Context, *rpcserver.Call) error { return nil }}},
		Memory: budget,
		OnLimit: func(name limit.Name, _ error) {
			mu.Lock()
			defer mu.Unlock()
			if refusals++; name == limit.Memory && refusals == refusalsToOutlast {
				other.Release()
			}
		},
	})
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: 20 * time.Millisecond})
	r.SetServers("dc1", []rpcclient.Target{target})
	if err := r.Call(rpctest.WithTimeout(t), "KVS.Apply", rpctest.Echo{Bytes: make([]byte, 300<<10)}, nil, rpcroute.CallOptions{}); err != nil {
		t.Error(err)
	}
}
