package state_test

import (
	"errors"
	"fmt"
	"runtime"
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func fifty(b *testing.B) *state.Store {
	s := newStore(b)
	idx := uint64(1)
	for i := range 50 {
		n := fmt.Sprintf("node-%02d", i)
		idx = with(b, s, idx, svc(n, "web-1", "web", "a", "b"), check(n, "serfHealth", "", "passing"), check(n, "service:web-1", "web-1", "passing"))
	}
	for i := range 1000 {
		must(b, s.KVSSet(idx, kv(fmt.Sprintf("key/%03d", i), "value")))
		idx++
	}
	return s
}

func BenchmarkCheckServiceNodes(b *testing.B) {
	s := fifty(b)
	b.ReportAllocs()
	for b.Loop() {
		if _, n := s.CheckServiceNodes(nil, "web", nil, nil); len(n) != 50 {
			b.Fatal(len(n))
		}
	}
}

// A check changes between each two reads, so the store cannot reuse its last answer.
func BenchmarkCheckServiceNodesChanging(b *testing.B) {
	s := fifty(b)
	b.ReportAllocs()
	c := check("node-07", "service:web-1", "web-1", "passing")
	for idx := uint64(10000); b.Loop(); idx++ {
		c.Check.Output = fmt.Sprint(idx)
		must(b, s.EnsureRegistration(idx, c))
		if _, n := s.CheckServiceNodes(nil, "web", nil, nil); len(n) != 50 {
			b.Fatal(len(n))
		}
	}
}

func BenchmarkKVSGet(b *testing.B) {
	s := fifty(b)
	b.ReportAllocs()
	for b.Loop() {
		if _, e := s.KVSGet(nil, "key/500"); e == nil {
			b.Fatal("no key")
		}
	}
}

func BenchmarkKVSSet(b *testing.B) {
	s := fifty(b)
	b.ReportAllocs()
	for idx := uint64(10000); b.Loop(); idx++ {
		must(b, s.KVSSet(idx, &wire.DirEntry{Key: "key/500", Flags: idx, Value: []byte("value")}))
	}
}

const largeSize = 5000

// largeNode returns the registration of a node of the large store, with a service and its check.
func largeNode(i int, service string) *wire.RegisterRequest {
	r := svc(fmt.Sprint("node-", i), service, service, fmt.Sprint("v", i%10), "prod")
	r.ID, r.Address = uuid(i), fmt.Sprintf("10.%d.%d.%d", i>>16&255, i>>8&255, i&255)
	r.NodeMeta = map[string]string{"rack": fmt.Sprint(i % 10), "serial": fmt.Sprint(i)}
	r.Check = check(r.Node, "service:"+service, service, "passing").Check
	return r
}

func uuid(i int) string { return fmt.Sprintf("%08x-0000-4000-8000-%012x", uint32(i)*2654435761, i) }

func largeToken(i int) *state.ACLTokenSetRequest {
	t := &wire.ACLToken{AccessorID: uuid(i), SecretID: "s" + uuid(i), Policies: []wire.ACLLink{{ID: uuid(i % 100)}}, Roles: []wire.ACLLink{{ID: uuid(0)}}}
	return &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{t}, AllowMissingLinks: true}
}

func largeKey(i int) string { return fmt.Sprintf("app/%d/key-%d", i%10, i) }

// large returns a store with largeSize nodes, tokens and sessions, twice as many instances and checks, and ten times as many keys.
func large(b *testing.B) *state.Store {
	s := newStore(b)
	for i := range largeSize {
		idx := uint64(i + 1)
		must(b, s.EnsureRegistration(idx, largeNode(i, "web")))
		must(b, s.EnsureRegistration(idx, largeNode(i, fmt.Sprint("svc-", i))))
		must(b, s.ACLTokenSet(idx, largeToken(i)))
		must(b, s.SessionCreate(idx, &wire.Session{ID: uuid(i), Node: fmt.Sprint("node-", i), NodeChecks: []string{"service:web"}}))
		for k := range 10 {
			must(b, s.KVSSet(idx, kv(largeKey(10*i+k), "value")))
		}
	}
	return s
}

func liveHeap() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// BenchmarkLargeStore measures common writes and reads, and reports the memory of the store.
func BenchmarkLargeStore(b *testing.B) {
	before := liveHeap()
	s := large(b)
	size := liveHeap() - before
	serial, n := map[string]string{"serial": "1"}, largeSize
	for _, op := range []struct {
		name string
		run  func(idx uint64) error
	}{
		{"register, deregister", func(idx uint64) error {
			r := largeNode(n, "extra")
			return errors.Join(s.EnsureRegistration(idx, r), s.DeleteNode(idx, r.Node))
		}},
		{"check update", func(idx uint64) error {
			r := check(fmt.Sprint("node-", n%largeSize), "service:web", "web", []string{"passing", "warning"}[n/largeSize%2])
			r.Check.Output = fmt.Sprint(n)
			return s.EnsureRegistration(idx, r)
		}},
		{"key put", func(idx uint64) error { return s.KVSSet(idx, &wire.DirEntry{Key: largeKey(n % largeSize), Flags: idx}) }},
		{"key create, delete", func(idx uint64) error {
			return errors.Join(s.KVSSet(idx, kv("app/new", "")), s.KVSDelete(idx, "app/new"))
		}},
		{"token create, delete", func(idx uint64) error {
			return errors.Join(s.ACLTokenSet(idx, largeToken(n)), s.ACLTokenDelete(idx, &state.ACLTokenDeleteRequest{TokenIDs: []string{uuid(n)}}))
		}},
		{"session create, destroy", func(idx uint64) error {
			sess := &wire.Session{ID: uuid(n), Node: "node-1", NodeChecks: []string{"service:web"}}
			return errors.Join(s.SessionCreate(idx, sess), s.SessionDestroy(idx, sess.ID))
		}},
		{"key get", func(uint64) error { s.KVSGet(nil, "app/1/key-4711"); return nil }},
		{"node services", func(uint64) error { s.NodeServices(nil, "node-4711"); return nil }},
		{"all checks", func(uint64) error { s.ChecksInState(nil, "any", nil); return nil }},
		{"checks by node-meta", func(uint64) error { s.ChecksInState(nil, "any", serial); return nil }},
		{"nodes by node-meta", func(uint64) error { s.Nodes(nil, serial); return nil }},
		{"services by node-meta", func(uint64) error { s.Services(nil, serial, nil); return nil }},
		{"folders", func(uint64) error { s.KVSListKeys(nil, "app/", "/", nil); return nil }},
		{"tokens by policy", func(uint64) error { s.ACLTokens(nil, &wire.ACLListRequest{Policy: uuid(1)}); return nil }},
	} {
		b.Run(op.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				n++
				must(b, op.run(uint64(n)))
			}
			b.ReportMetric(size/(1<<20), "store-MiB")
		})
	}
}
