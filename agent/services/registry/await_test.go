package registry_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// slowCatalog is a catalog whose writes take some time.
type slowCatalog struct {
	*catalog
	delay time.Duration // guarded by the mutex of the catalog
}

func (c *slowCatalog) Call(ctx context.Context, method string, args, reply any) error {
	if _, isRead := args.(*wire.NodeSpecificRequest); !isRead {
		var delay time.Duration
		c.with(func() { delay = c.delay })
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
	return c.catalog.Call(ctx, method, args, reply)
}

func timeOf(do func()) time.Duration {
	began := time.Now()
	do()
	return time.Since(began)
}

// write is a change of a registry that has the service w with the check c, and the check n of the node.
type write struct {
	change func(*testing.T, *registry.Registry) error
	await  func(*registry.Registry, context.Context)
	want   string // the first write that the catalog gets
}

func awaitService(id string) func(*registry.Registry, context.Context) {
	return func(s *registry.Registry, ctx context.Context) { s.AwaitService(ctx, id) }
}

func awaitCheck(id string) func(*registry.Registry, context.Context) {
	return func(s *registry.Registry, ctx context.Context) { s.AwaitCheck(ctx, id) }
}

var writes = map[string]write{
	"register a service": {
		func(_ *testing.T, s *registry.Registry) error { return s.RegisterService(service("x"), false) }, awaitService("X"), "+service x"},
	"drop its check": {
		func(_ *testing.T, s *registry.Registry) error { return s.RegisterService(service("w"), true) }, awaitService("w"), "-check c"},
	"deregister a service": {
		func(_ *testing.T, s *registry.Registry) error { return s.DeregisterService("w") }, awaitService("w"), "-service w"},
	"maintenance": {
		func(_ *testing.T, s *registry.Registry) error { return s.ServiceMaintenance("w", true, "", "") },
		awaitService("w"), "+check _service_maintenance:w"},
	"register a check": {
		func(_ *testing.T, s *registry.Registry) error {
			return s.RegisterCheck(&checks.Definition{Name: "d", TTL: time.Hour})
		}, awaitCheck("D"), "+check d"},
	"deregister a check": {
		func(_ *testing.T, s *registry.Registry) error { return s.DeregisterCheck("n") }, awaitCheck("n"), "-check n"},
	"report": {
		func(_ *testing.T, s *registry.Registry) error { return s.UpdateTTL("c", "passing", "") }, awaitCheck("c"), "+check c"},
	"reload": {
		func(t *testing.T, s *registry.Registry) error {
			reload(t, s, []*registry.Service{service("f")}, nil)
			return nil
		}, (*registry.Registry).AwaitAll, "+service f"},
}

var errUnanswered = errors.New("no server answers")

// servers is the situation in which a write is made.
type servers struct {
	*slowCatalog
	goneAt time.Time // from when the agent knows that no server is reachable; zero means never
}

func TestWriteWaitsForTheCatalog(t *testing.T) {
	const delay = 100 * time.Millisecond
	for situation, row := range map[string]struct {
		prepare func(*servers, *registry.Registry)
		waits   time.Duration
		arrives bool
	}{
		"healthy servers": {func(*servers, *registry.Registry) {}, delay, true},
		"slow servers":    {func(c *servers, _ *registry.Registry) { c.delay = time.Minute }, time.Second, false},
		"no known server": {func(c *servers, _ *registry.Registry) { c.delay, c.goneAt = time.Minute, time.Now() }, 0, false},
		"the servers turn out to be gone": {func(c *servers, _ *registry.Registry) {
			c.delay, c.goneAt = time.Minute, time.Now().Add(time.Millisecond)
		}, 50 * time.Millisecond, false},
		"dead servers":  {func(c *servers, _ *registry.Registry) { c.delay, c.fail = 0, errUnanswered }, 0, false},
		"refusal":       {func(c *servers, _ *registry.Registry) { c.delay, c.fail = 0, wire.ErrPermissionDenied }, 0, false},
		"after a leave": {func(_ *servers, s *registry.Registry) { s.Leave(context.Background()) }, 0, false},
		"an outage has just ended": {func(c *servers, _ *registry.Registry) {
			c.with(func() { c.fail = errUnanswered })
			time.Sleep(10 * time.Minute)
			c.with(func() { c.fail = nil })
		}, delay, true},
	} {
		for name, w := range writes {
			t.Run(situation+", "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &servers{slowCatalog: &slowCatalog{newCatalog(), delay}}
					s := newRegistry(t, registry.Config{
						RPC: c, Reachable: func() bool { return c.goneAt.IsZero() || time.Now().Before(c.goneAt) },
						Unanswered: func(err error) bool { return err == errUnanswered },
					})
					must(t, s.RegisterService(service("w", &checks.Definition{ID: "c", TTL: time.Hour}), false))
					must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour}))
					defer start(t, s)()
					time.Sleep(time.Second)
					c.writes()
					row.prepare(c, s)

					must(t, w.change(t, s))
					if waited := timeOf(func() { w.await(s, t.Context()) }); waited != row.waits {
						t.Errorf("waited %s, want %s", waited, row.waits)
					}
					if got := c.writes(); row.arrives && (len(got) != 1 || got[0] != w.want) {
						t.Errorf("the catalog has got %q, want %q", got, w.want)
					}
				})
			})
		}
	}
}

// Heartbeats and repeated registrations do not wait for the changes of other programs.
func TestWriteWithoutAChangeDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowCatalog{catalog: newCatalog()}
		s := newRegistry(t, registry.Config{RPC: c, UpdateDelay: time.Hour})
		w := service("w", &checks.Definition{ID: "c", TTL: time.Hour})
		must(t, s.RegisterService(w, false))
		must(t, s.UpdateTTL("c", wire.HealthPassing, "first"))
		defer start(t, s)()
		synctest.Wait()
		c.with(func() { c.delay = time.Minute })
		must(t, s.RegisterService(service("other"), false))

		must(t, s.RegisterService(w, true))
		must(t, s.UpdateTTL("c", wire.HealthPassing, "second")) // a new output is sent later
		if waited := timeOf(func() { s.AwaitService(t.Context(), "w"); s.AwaitCheck(t.Context(), "c") }); waited > 0 {
			t.Errorf("waited %s", waited)
		}
	})
}

// Without a leader, the servers hold the push for a long time.
func TestHeartbeatDoesNotWaitForAnOldChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{RPC: &slowCatalog{newCatalog(), time.Minute}})
		defer start(t, s)()
		must(t, s.RegisterCheck(&checks.Definition{Name: "c", TTL: time.Hour}))
		synctest.Wait()
		for _, want := range []time.Duration{time.Second, 0, 0} {
			must(t, s.UpdateTTL("c", wire.HealthPassing, ""))
			if waited := timeOf(func() { s.AwaitCheck(t.Context(), "c") }); waited != want {
				t.Errorf("waited %s, want %s", waited, want)
			}
		}
	})
}

func TestWritesDoNotEndTheBackoffAfterAnOverload(t *testing.T) {
	for _, overload := range []error{wire.ErrRateLimited, wire.ErrBusy, wire.ErrLeaderBusy} {
		synctest.Test(t, func(t *testing.T) {
			c := newCatalog()
			c.fail = overload
			s := newRegistry(t, registry.Config{RPC: c, Unanswered: func(error) bool { return true }})
			defer start(t, s)()
			synctest.Wait()
			for n := range 10 {
				must(t, s.RegisterService(service(fmt.Sprint(n)), false))
				s.AwaitService(t.Context(), fmt.Sprint(n))
			}
			if n := c.calls[wire.MethodCatalogNodeServiceList]; n != 1 {
				t.Errorf("%v: %d comparisons", overload, n)
			}
		})
	}
}

// A slow change in the queue delays the push of the earlier changes, but not for long.
func TestPushWaitsForTheQueue(t *testing.T) {
	for takes, want := range map[time.Duration]time.Duration{0: 0, 10 * time.Millisecond: 10 * time.Millisecond, time.Minute: 50 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			s := newRegistry(t, registry.Config{})
			defer start(t, s)()
			synctest.Wait()
			done := make(chan error)
			go func() {
				done <- s.Exclusively(func() error {
					defer time.Sleep(takes)
					return s.RegisterService(service("w"), false)
				})
			}()
			synctest.Wait()
			if waited := timeOf(func() { s.AwaitService(t.Context(), "w") }); waited != want {
				t.Errorf("behind a change of %s, the push came after %s, want %s", takes, waited, want)
			}
			must(t, <-done)
		})
	}
}

func TestConcurrentWritesShareAPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowCatalog{newCatalog(), 50 * time.Millisecond}
		s := newRegistry(t, registry.Config{RPC: c})
		defer start(t, s)()
		time.Sleep(time.Second)
		var callers sync.WaitGroup
		for caller := range 64 {
			callers.Go(func() {
				for n := range 5 {
					id := fmt.Sprint(caller, "-", n)
					must(t, s.RegisterService(service(id), false))
					s.AwaitService(t.Context(), id)
					c.with(func() {
						if c.services[id] == nil {
							t.Errorf("%s is not in the catalog", id)
						}
					})
				}
			})
		}
		callers.Wait()
	})
}
