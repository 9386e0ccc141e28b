package data_test

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// followWeb opens a stream for the service "web".
func followWeb(t *testing.T, api *data.API) *subscribe.Stream {
	t.Helper()
	streams := data.NewSubscriptions(api)
	t.Cleanup(streams.Close)
	client := subscribe.NewClient(func(context.Context, rpcclient.Target, byte) (net.Conn, error) {
		near, far := net.Pipe()
		go streams.Accept(far, func(string, wire.Access) error { return nil })
		return near, nil
	})
	t.Cleanup(client.Reset)
	ctx, cancel := servertest.WithDeadline(servertest.Patience)
	t.Cleanup(cancel)
	stream, err := client.Subscribe(ctx, rpcclient.Target{Addr: "127.0.0.1:1"}, &subscribe.Request{Topic: subscribe.ServiceHealth, Key: "web", Token: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stream.Close)
	return stream
}

// A stream ends when the rights of its token change. It goes on if they are only found again, as often happens
// while the primary datacenter does not answer.
func TestStreamAndRights(t *testing.T) {
	var rights atomic.Pointer[acl.Level]
	rights.Store(new(acl.Write))
	e, r := servertest.AloneWith(t, servertest.Options{Datacenter: "dc2", ACL: access.Settings{
		Enabled: true, PrimaryDatacenter: "dc1",
		Primary: func(context.Context, string) (*acl.Caller, error) {
			return acl.NewCaller("x", acl.Merge(*rights.Load())), nil
		},
	}})
	register := func(service string, port int) {
		t.Helper()
		req := &wire.RegisterRequest{Node: "n", Address: "127.0.0.1", Service: &wire.NodeService{ID: service, Service: service, Port: port}}
		if _, err := r.Apply(t.Context(), fsm.Register, req); err != nil {
			t.Fatal(err)
		}
	}
	register("other", 1) // an index of 1 also stands for "no such service"
	stream := followWeb(t, e.Data)
	next := func() error {
		_, err := stream.Next()
		return err
	}
	if err := next(); err != nil {
		t.Fatal(err)
	}
	register("web", 1)
	if err := next(); err != nil {
		t.Errorf("with the same rights: %v", err)
	}
	rights.Store(new(acl.Deny))
	register("web", 2)
	var status *subscribe.StatusError
	if err := next(); !errors.As(err, &status) || status.Code != subscribe.Aborted {
		t.Errorf("after the token has lost its rights: %v", err)
	}
}

// The only instance of a service comes and goes in one batch. A program may have seen the instance on another server, so its agent
// needs the new index.
func TestStreamOfAServiceThatCameAndWent(t *testing.T) {
	e, r := servertest.Alone(t)
	stream := followWeb(t, e.Data)
	if _, err := stream.Next(); err != nil {
		t.Fatal(err)
	}
	index := r.AppliedIndex()
	entry := func(kind fsm.MessageType, req any) *raft.Log {
		p, err := r.FSM.Encode(kind, req)
		if err != nil {
			t.Fatal(err)
		}
		index++
		return &raft.Log{Index: index, Data: p.Entries[0]}
	}
	r.FSM.ApplyBatch([]*raft.Log{
		entry(fsm.Register, &wire.RegisterRequest{Node: "n", Address: "127.0.0.1", Service: &wire.NodeService{ID: "web", Service: "web"}}),
		entry(fsm.Deregister, &wire.DeregisterRequest{Node: "n", ServiceID: "web"}),
	})
	for {
		b, err := stream.Next()
		if err != nil {
			t.Fatal(err)
		}
		if event, err := subscribe.DecodeEvent(b); err == nil && event.Index == index {
			return
		}
	}
}

// A client that applies the events of a stream has the instances of the store, in the same order, whatever the case of their names.
func TestStreamWithNamesInMixedCase(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "first", "other") // an index of 1 also stands for "no such service"
	servertest.Register(t, e, "first", "web")
	stream := followWeb(t, e.Data)
	key := func(i wire.CheckServiceNode) string { return wire.Fold(i.Node.Node) + "/" + i.Service.ID }
	known, knownIndex := map[string]bool{}, uint64(0)
	names := []string{"a", "A", "b", "B", "a-", "_", "é", "É"}
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 300 {
		node, id := names[random.IntN(len(names))], names[random.IntN(len(names))]
		if random.IntN(3) == 0 {
			servertest.AnswerTo[wire.Empty](t, e, "Catalog.Deregister", &wire.DeregisterRequest{Node: node, ServiceID: id})
		} else {
			service := &wire.NodeService{ID: id, Service: "web", Port: step}
			servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", &wire.RegisterRequest{Node: node, Address: "127.0.0.1", Service: service})
		}
		index, stored := r.FSM.State().CheckServiceNodes(nil, "web", nil, nil)
		for hasSnapshot := step > 0; !hasSnapshot || knownIndex < index; {
			b, err := stream.Next()
			if err != nil {
				t.Fatal(err)
			}
			event, err := subscribe.DecodeEvent(b)
			if err != nil {
				t.Fatal(err)
			}
			knownIndex, hasSnapshot = event.Index, hasSnapshot || event.EndOfSnapshot
			for _, part := range append(event.Batch, *event) {
				switch change := part.Health; {
				case change == nil:
				case change.Gone:
					delete(known, key(change.Instance))
				default:
					known[key(change.Instance)] = true
				}
			}
		}
		want := map[string]bool{}
		for _, instance := range stored {
			want[key(instance)] = true
		}
		if !maps.Equal(known, want) {
			t.Fatalf("step %d: the client has %v, want %v", step, known, want)
		}
		if !slices.IsSortedFunc(stored, func(a, b wire.CheckServiceNode) int { return subscribe.Compare(&a, &b) }) {
			t.Fatalf("step %d: the store and subscribe.Compare have different orders", step)
		}
	}
}
