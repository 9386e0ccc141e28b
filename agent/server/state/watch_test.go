package state_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// Readers wait for one key after the other, while a writer creates them. Nobody waits for a key that is
// there already, and nothing is kept about those who have waited.
func TestNoChangeIsMissed(t *testing.T) {
	t.Parallel()
	const keys = 2000
	s := newStore(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	reads := map[string]func(ws state.WatchSet, key string) bool{
		"key": func(ws state.WatchSet, key string) bool { _, e := s.KVSGet(ws, key); return e != nil },
		"prefix": func(ws state.WatchSet, key string) bool {
			_, found := s.KVSList(ws, key[:len(key)-1])
			return len(found) > 0
		},
		"service": func(ws state.WatchSet, key string) bool { return s.HealthIndex(ws, key) > 0 },
	}
	var readers sync.WaitGroup
	for name, read := range reads {
		for range 2 {
			readers.Go(func() {
				for i := range keys {
					for {
						ws := state.NewWatchSet()
						if read(ws, fmt.Sprintf("%04d/", i)) {
							break
						}
						if ws.WatchCtx(ctx) != nil {
							t.Errorf("%s %d is there, and somebody still waits for it", name, i)
							return
						}
					}
				}
			})
		}
	}
	for i := range keys {
		name := fmt.Sprintf("%04d/", i)
		must(t, s.KVSSet(uint64(2*i+1), kv(name, "v")))
		must(t, s.EnsureRegistration(uint64(2*i+2), svc("n", name, name)))
	}
	readers.Wait()
	if n := s.Waiting(); n != 0 {
		t.Errorf("the store remembers %d things for which nobody waits", n)
	}
}

// Whoever stops waiting leaves nothing behind, also if others wait for the same.
func TestWaitersLeave(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	ctx, cancel := context.WithCancel(t.Context())
	var readers sync.WaitGroup
	for i := range 100 {
		ws := state.NewWatchSet()
		s.KVSGet(ws, fmt.Sprint(i%50))
		s.KVSList(ws, fmt.Sprint(i%50))
		readers.Go(func() { ws.WatchCtx(ctx) })
	}
	expect.Eventually(t, "all readers wait", func() bool { return s.Waiting() >= 100 })
	cancel()
	readers.Wait()
	if n := s.Waiting(); n != 0 {
		t.Errorf("%d things are left", n)
	}
}

// A node without sessions goes, and with it a service without checks. Both lists stay empty, so their readers sleep on.
func TestDeletionWakesNoReaderOfAnEmptyList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		with(t, s, 1, svc("n", "web", "web"))
		ws := state.NewWatchSet()
		s.NodeSessions(ws, "n")
		s.ServiceChecks(ws, "web", nil)
		time.AfterFunc(time.Second, func() {
			w := s.Begin()
			w.Deregister(9, &wire.DeregisterRequest{Node: "n"})
			w.Commit()
		})
		if ws.WatchFor(t.Context(), time.Minute) == nil {
			t.Error("the reader was woken")
		}
	})
}
