package server_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// catalogWrite is a request about the node "host", and the rules of its token.
type catalogWrite struct {
	rules, method string
	request       func() wire.WithToken
}

const hostID = "11111111-2222-3333-4444-55555555aaaa"

func catalogWrites() map[string]catalogWrite {
	const web, db, node = `service "web" { policy = "write" } `, `service "db" { policy = "write" } `, `node "host" { policy = "write" } `
	const all = `service_prefix "" { policy = "write" } node_prefix "" { policy = "write" }`
	register := func(rules, address string, s *wire.NodeService, c *wire.HealthCheck) catalogWrite {
		return catalogWrite{rules, wire.MethodCatalogRegister, func() wire.WithToken {
			return &wire.RegisterRequest{ID: hostID, Node: "host", Address: address, Service: s, Check: c}
		}}
	}
	deregister := func(rules, serviceID, checkID string) catalogWrite {
		return catalogWrite{rules, wire.MethodCatalogDeregister, func() wire.WithToken {
			return &wire.DeregisterRequest{Node: "host", ServiceID: serviceID, CheckID: checkID}
		}}
	}
	txn := func(rules string, names ...string) catalogWrite {
		return catalogWrite{rules, wire.MethodTxnApply, func() wire.WithToken {
			req := &wire.TxnRequest{}
			for _, name := range names {
				op := &wire.TxnServiceOp{Verb: wire.VerbSet, Node: "host", Service: wire.NodeService{ID: "s", Service: name}}
				req.Ops = append(req.Ops, &wire.TxnOp{Service: op})
			}
			return req
		}}
	}
	const address = "10.0.0.7"
	check := func(id, serviceID string) *wire.HealthCheck {
		return &wire.HealthCheck{CheckID: id, ServiceID: serviceID}
	}
	return map[string]catalogWrite{
		"node":           register(node, address, nil, nil),
		"node check":     register(node, address, nil, check("new", "")),
		"move node":      register(node, "10.0.0.8", nil, nil),
		"web":            register(web, address, &wire.NodeService{ID: "s", Service: "web"}, check("c", "s")),
		"web check":      register(web, address, nil, check("new", "s")),
		"new web":        register(web, address, &wire.NodeService{ID: "new", Service: "web"}, nil),
		"new db":         register(db, address, &wire.NodeService{ID: "new", Service: "db"}, check("of db", "new")),
		"web txn":        txn(web, "web"),
		"rename":         txn(web+db, "db"),
		"rename twice":   txn(web+db, "web", "db"),
		"admin renames":  txn(all, "db"),
		"remove web":     deregister(web, "s", ""),
		"remove check":   deregister(web, "", "c"),
		"remove by node": deregister(node, "s", ""),
		"remove node":    deregister(node, "", ""),
	}
}

// hostWithWeb returns a server that has the service web, and a function that sends one of catalogWrites with a new token.
func hostWithWeb(t *testing.T) (r *servertest.FakeRaft, send func(ctx context.Context, name string) (succeeded bool)) {
	e, r := guarded(t, access.Settings{})
	var tokens atomic.Int32
	send = func(ctx context.Context, name string) bool {
		w := catalogWrites()[name]
		req := w.request()
		req.SetToken(servertest.GiveToken(t, r, fmt.Sprint("t", tokens.Add(1)), w.rules))
		if w.method != wire.MethodTxnApply {
			return e.Call(ctx, w.method, req, nil) == nil
		}
		var reply wire.TxnResponse
		return e.Call(ctx, w.method, req, &reply) == nil && len(reply.Errors) == 0
	}
	if !send(t.Context(), "node") || !send(t.Context(), "web") {
		t.Fatal("cannot register the service")
	}
	return r, send
}

// Writes share an fsync only if they are in Raft at the same time.
func TestCatalogWritesShareAnFsync(t *testing.T) {
	t.Parallel()
	for _, names := range []string{
		"web,web,web txn,web txn,web check,web check,remove web", "new db,new db,web,node,node check,node check", "admin renames,admin renames",
	} {
		synctest.Test(t, func(t *testing.T) {
			r, send := hostWithWeb(t)
			var inRaft atomic.Int32
			var callers sync.WaitGroup
			synced := make(chan struct{})
			r.Locked(func() { r.BeforeApply = func() { inRaft.Add(1); <-synced } })
			for name := range strings.SplitSeq(names, ",") {
				callers.Go(func() { send(t.Context(), name) })
				synctest.Wait()
				if inRaft.Swap(0) != 1 {
					t.Errorf("%s: %q waits for an earlier write", names, name)
				}
			}
			close(synced)
			callers.Wait()
		})
	}
}

// One write has passed its ACL check, and another tries to overtake it. The outcome must be that of one write after the other.
func TestConcurrentCatalogWritesKeepToTheirRights(t *testing.T) {
	t.Parallel()
	run := func(first, second string, overtake bool) (outcome string) {
		synctest.Test(t, func(t *testing.T) {
			r, send := hostWithWeb(t)
			secondSucceeded := make(chan bool, 1)
			sendSecond := func() {
				r.Locked(func() { r.BeforeApply = nil })
				go func() { secondSucceeded <- send(t.Context(), second) }()
				synctest.Wait()
			}
			if overtake {
				r.Locked(func() { r.BeforeApply = sendSecond })
			}
			firstSucceeded := send(t.Context(), first)
			if !overtake {
				sendSecond()
			}
			outcome = fmt.Sprint(map[string]bool{first: firstSucceeded, second: <-secondSucceeded})
			s := r.FSM.State()
			if _, n := s.Node(nil, "host"); n != nil {
				outcome += " at " + n.Address
			}
			for _, id := range []string{"s", "c", "new"} {
				for _, service := range s.ServicesWithID("host", id) {
					outcome += fmt.Sprintf(", service %s is %s", id, service.Service)
				}
				for _, check := range s.ChecksWithID("host", id) {
					outcome += fmt.Sprintf(", check %s of %q", id, check.ServiceID)
				}
			}
		})
		return outcome
	}
	for a := range catalogWrites() {
		if testing.Short() && !strings.HasPrefix(a, "web") {
			continue
		}
		for b := range catalogWrites() {
			if got := run(a, b, true); got != run(a, b, false) && got != run(b, a, false) {
				t.Errorf("%q overtakes %q: %s", b, a, got)
			}
		}
	}
}

// Raft applies an entry even if its caller has hung up. Until then, a conflicting write must not be checked against the state.
func TestAPendingCatalogWriteKeepsItsLocks(t *testing.T) {
	t.Parallel()
	for first, second := range map[string]string{"new db": "new web", "rename": "remove web", "remove node": "web"} {
		synctest.Test(t, func(t *testing.T) {
			r, send := hostWithWeb(t)
			synced := make(chan struct{})
			r.Locked(func() { r.Cancelable, r.BeforeApply = true, func() { <-synced } })
			ctx, hangUp := context.WithCancel(t.Context())
			var callers sync.WaitGroup
			callers.Go(func() { send(ctx, first) })
			synctest.Wait()
			hangUp()
			callers.Go(func() {
				if send(t.Context(), second) {
					t.Errorf("%q is permitted after %q", second, first)
				}
			})
			synctest.Wait()
			close(synced)
			callers.Wait()
		})
	}
}
