package agent

import (
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// If the WAN pool cannot change to another key, the LAN pool does not keep it either.
func TestReloadForgetsTheKeyItTakesBack(t *testing.T) {
	t.Parallel()
	n := startNode(t, true, keys{"encrypt": testKey})
	remote := filepath.Join(n.dir, "data", "serf", "remote.keyring")
	if err := os.Remove(remote); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(remote, "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	n.refuses([]string{"gossip WAN", "remote.keyring"}, keys{"encrypt": otherKey})
	for _, p := range []*gossip.Pool{n.lan, n.wan} {
		if key, others := p.Fingerprints(); key != gossip.Fingerprint(n.key(testKey)) || len(others) > 0 {
			t.Errorf("keys %s, %v; want %s alone", key, others, gossip.Fingerprint(n.key(testKey)))
		}
	}
}

// Reloads, joining, leaving and stopping at the same time do not block each other, and a
// node that has left stays away.
func TestReloadsWhileLeaving(t *testing.T) {
	t.Parallel()
	n := startNode(t, true)
	m := startNode(t, false, keys{"node_name": "m", "leave_on_terminate": true})
	if _, err := m.Join(t.Context(), []string{n.ip}, gossip.LAN); err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	var workers sync.WaitGroup
	loop := func(f func()) {
		workers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					f()
				}
			}
		})
	}
	write := make(chan struct{}, 1)
	put := func(k keys) {
		write <- struct{}{}
		m.put(keys{"node_name": "m"}, k)
		<-write
	}
	loop(func() {
		put(keys{"encrypt": testKey, "encrypt_verify_incoming": false, "encrypt_verify_outgoing": false})
	})
	loop(func() { put(keys{"encrypt_allow_plaintext": true}) })
	var reloads, joins atomic.Int64
	for range 2 {
		loop(func() {
			_, _ = m.Reload(t.Context(), wire.ReloadRequest{AllowLowerSecurity: true})
			reloads.Add(1)
		})
	}
	loop(func() {
		_, _ = m.Join(t.Context(), []string{n.ip}, gossip.LAN)
		joins.Add(1)
	})
	loop(func() { _, _ = m.VerifyEncryption(t.Context(), false) })
	loop(func() { m.OwnEncryption() })
	time.Sleep(1500 * time.Millisecond) // real time: the length of the load before the leave
	if err := m.Leave(t.Context()); err != nil {
		t.Error(err)
	}
	isAlive := func(member serf.Member) bool { return member.Name == "m" && member.Status == serf.StatusAlive }
	expect.Eventually(t, "the server hears of the leave", func() bool { return !slices.ContainsFunc(n.lan.Members(), isAlive) })
	reloads.Store(0)
	joins.Store(0)
	expect.Eventually(t, "reloads and joins go on after the leave", func() bool { return min(reloads.Load(), joins.Load()) >= 20 })
	if slices.ContainsFunc(n.lan.Members(), isAlive) {
		t.Error("it is back after its leave")
	}
	ended := make(chan struct{})
	go func() { m.Shutdown(); close(stop); workers.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(40 * time.Second):
		t.Fatal("stuck")
	}
}
