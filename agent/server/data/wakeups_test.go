package data_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// audience is a server with streams that follow the service "web".
type audience struct {
	t        testing.TB
	raft     *servertest.FakeRaft
	client   *subscribe.Client
	messages atomic.Int64 // with changes, in all streams
	readers  sync.WaitGroup
	ports    map[string]int // of the instances, by node

	mu   sync.Mutex       // guards seen
	seen []map[string]int // what each stream has made of ports
}

func newAudience(t testing.TB) *audience {
	e, r := servertest.Alone(t)
	streams := data.NewSubscriptions(e.Data)
	a := &audience{t: t, raft: r, ports: map[string]int{}}
	a.client = subscribe.NewClient(func(context.Context, rpcclient.Target, byte) (net.Conn, error) {
		near, far := net.Pipe()
		go streams.Accept(far, func(string, wire.Access) error { return nil })
		return near, nil
	})
	t.Cleanup(func() {
		streams.Close()
		a.readers.Wait()
		a.client.Reset()
	})
	servertest.Register(t, e, "other", "other")
	return a
}

// set registers the instance on a node. The port 0 removes it.
func (a *audience) set(node string, port int) {
	var err error
	if port == 0 {
		delete(a.ports, node)
		_, err = a.raft.Apply(a.t.Context(), fsm.Deregister, &wire.DeregisterRequest{Node: node})
	} else {
		a.ports[node] = port
		req := &wire.RegisterRequest{Node: node, Address: "10.0.0.1", Service: &wire.NodeService{Service: "web", Port: port}}
		_, err = a.raft.Apply(a.t.Context(), fsm.Register, req)
	}
	if err != nil {
		a.t.Fatal(err)
	}
}

// follow opens one more stream.
func (a *audience) follow() {
	stream, err := a.client.Subscribe(a.t.Context(), rpcclient.Target{Addr: "127.0.0.1:1"}, &subscribe.Request{Topic: subscribe.ServiceHealth, Key: "web"})
	if err != nil {
		a.t.Fatal(err)
	}
	ports := map[string]int{}
	a.seen = append(a.seen, ports)
	a.readers.Go(func() {
		defer stream.Close()
		for live := false; ; {
			b, err := stream.Next()
			if err != nil {
				return
			}
			event, err := subscribe.DecodeEvent(b)
			if err != nil {
				a.t.Error(err)
				return
			}
			if live {
				a.messages.Add(1)
			}
			live = live || event.EndOfSnapshot
			a.mu.Lock()
			for _, e := range append(event.Batch, *event) {
				switch c := e.Health; {
				case c == nil:
				case c.Gone:
					delete(ports, c.Instance.Node.Node)
				default:
					ports[c.Instance.Node.Node] = c.Instance.Service.Port
				}
			}
			a.mu.Unlock()
		}
	})
}

// isUpToDate checks the streams from one on, without letting time pass.
func (a *audience) isUpToDate(first int, when string) {
	a.t.Helper()
	synctest.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, ports := range a.seen[first:] {
		if !maps.Equal(ports, a.ports) {
			a.t.Fatalf("%s, stream %d has %v, want %v", when, first+i, ports, a.ports)
		}
	}
}

// A burst of changes costs each stream few messages. A single change and a new stream do not wait.
func TestStreamsGatherABurstOfChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const changes, streams = 300, 40
		a, random := newAudience(t), rand.New(rand.NewPCG(1, 2))
		for range streams {
			a.follow()
		}
		time.Sleep(time.Second)
		a.set("first", 1)
		a.isUpToDate(0, "after a quiet time")
		for i := range changes {
			a.set(fmt.Sprint("node-", random.IntN(10)), random.IntN(3))
			if i%25 == 0 {
				a.follow()
				a.isUpToDate(len(a.seen)-1, "at its start")
			}
			time.Sleep(100 * time.Microsecond)
		}
		time.Sleep(100 * time.Millisecond)
		a.isUpToDate(0, "after the burst")
		if n := a.messages.Load() / streams; n > changes/10 {
			t.Errorf("%d messages in each stream for %d changes", n, changes)
		}
	})
}

// A write wakes only the queries that wait for its node or its services.
func TestAFailedNodeWakesNoOtherQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int64
		e, r := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", Reads: &reads})
		const nodes = 50
		for i := range nodes {
			servertest.Register(t, e, fmt.Sprint("node-", i), fmt.Sprint("service-", i))
		}
		forever := wire.QueryOptions{MinQueryIndex: r.AppliedIndex()}
		for i := 1; i < nodes+10; i++ { // the last ones wait for what does not exist
			node := &wire.NodeSpecificRequest{Node: fmt.Sprint("node-", i), QueryOptions: forever}
			service := &wire.ServiceSpecificRequest{ServiceName: fmt.Sprint("service-", i), QueryOptions: forever}
			wait[wire.IndexedNodeServiceList](t, e, wire.MethodCatalogNodeServiceList, node)
			wait[wire.IndexedHealthChecks](t, e, wire.MethodHealthNodeChecks, node)
			wait[wire.IndexedServiceNodes](t, e, wire.MethodCatalogServiceNodes, service)
			wait[wire.IndexedCheckServiceNodes](t, e, wire.MethodHealthServiceNodes, service)
			wait[wire.IndexedHealthChecks](t, e, wire.MethodHealthServiceChecks, service)
		}
		synctest.Wait()
		before := reads.Load()
		failed := &wire.RegisterRequest{Node: "node-0", Address: "10.0.0.2", Check: &wire.HealthCheck{CheckID: wire.SerfHealth}}
		if _, err := r.Apply(t.Context(), fsm.Register, failed); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Apply(t.Context(), fsm.Deregister, &wire.DeregisterRequest{Node: "node-0"}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if n := reads.Load() - before; n > 0 {
			t.Errorf("%d queries ran again", n)
		}
	})
}

// wait starts a blocking query with a copy of req. It ends with the test.
func wait[Reply, Req any](t *testing.T, e *server.Methods, method string, req *Req) {
	go e.Call(t.Context(), method, new(*req), new(Reply))
}
