package registry_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// A program finds a service in the catalog after it has registered it, even if the
// servers need up to a second.
func TestSettle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		delay := 100 * time.Millisecond
		s := newRegistry(t, registry.Config{RPC: &gate{c, func(*wire.RegisterRequest) error {
			time.Sleep(delay)
			return nil
		}}})
		defer start(t, s)()
		synctest.Wait()
		time.Sleep(time.Second)
		took := func() time.Duration {
			began := time.Now()
			s.Settle(t.Context())
			return time.Since(began)
		}
		if d := took(); d != 0 {
			t.Errorf("waited %s for nothing", d)
		}
		for _, id := range []string{"a", "b"} { // b is registered while a is being sent
			must(t, s.RegisterService(service(id), false))
			synctest.Wait()
		}
		took()
		c.with(func() {
			if c.services["a"] == nil || c.services["b"] == nil {
				t.Errorf("the servers have %v", c.services)
			}
		})
		delay = time.Minute
		must(t, s.RegisterService(service("slow"), false))
		if d := took(); d != time.Second {
			t.Errorf("waited %s for slow servers", d)
		}
	})
}

func TestSettleWithoutServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		c.fail = errors.New("nobody there")
		s := newRegistry(t, registry.Config{RPC: c, Unanswered: func(error) bool { return true }})
		defer start(t, s)()
		synctest.Wait()
		must(t, s.RegisterService(service("a"), false))
		began := time.Now()
		s.Settle(t.Context())
		if d := time.Since(began); d != 0 {
			t.Errorf("waited %s", d)
		}
	})
}

// A program that registers a service a moment after the agent has found the servers, or found them again, reads it at once.
func TestSettleWhenAServerHasJustJoined(t *testing.T) {
	for range 20 { // in which order the agent notices what happens at the same time is random
		synctest.Test(t, func(t *testing.T) {
			c := newCatalog()
			s := newRegistry(t, registry.Config{RPC: c, Unanswered: func(error) bool { return true }})
			reads := func(id string) {
				t.Helper()
				must(t, s.RegisterService(service(id), false))
				s.Settle(t.Context())
				c.with(func() {
					if c.services[id] == nil {
						t.Errorf("%s is not in the catalog", id)
					}
				})
			}
			s.SyncSoon()
			defer start(t, s)()
			synctest.Wait()
			reads("first")
			c.with(func() { c.fail = errors.New("No known Consul servers") })
			must(t, s.RegisterService(service("unsent"), false))
			synctest.Wait()
			c.with(func() { c.fail = nil })
			s.SyncSoon()
			synctest.Wait()
			reads("second")
		})
	}
}
