package agent

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/agent/config"
	"lictor/gossip"
	"lictor/test/harness/expect"
)

// restart starts n again with other settings. startNode stops it in the end.
func (n *node) restart(parts ...keys) {
	n.t.Helper()
	n.Shutdown()
	n.put(parts...)
	n.build(func() (*config.Config, error) { return config.LoadPaths([]string{n.path("agent.json")}, "") })
	if err := n.Start(n.t.Context()); err != nil {
		n.t.Fatal(err)
	}
}

// The gossip key is in the configuration at the first start only. After that, both pools of a
// server have it from data_dir.
func TestGossipKeyOnDisk(t *testing.T) {
	t.Parallel()
	n := startNode(t, true, keys{"encrypt": testKey})
	encrypts := func(when, key string) {
		t.Helper()
		for kind, pool := range n.pools() {
			if primary, _ := pool.Fingerprints(); primary != gossip.Fingerprint(n.key(key)) {
				t.Errorf("%s: the %s pool has the key %q", when, kind, primary)
			}
		}
	}
	n.restart()
	encrypts("without encrypt", testKey)
	if err := os.Remove(filepath.Join(n.dir, "data", "serf", "remote.keyring")); err != nil {
		t.Fatal(err)
	}
	n.restart()
	encrypts("without remote.keyring", testKey)
	n.restart(keys{"disable_keyring_file": true})
	encrypts("with disable_keyring_file", testKey)
	// Nobody has used the key, so another one in the configuration corrects it.
	n.restart(keys{"encrypt": otherKey})
	encrypts("with another key", otherKey)
}

// A server knows another datacenter after a restart, although all servers there are off, and even if it had joined a moment before.
func TestOtherDatacenterIsKnownAfterARestart(t *testing.T) {
	t.Parallel()
	n, far := startNode(t, true), newNode(t, true, keys{"datacenter": "dc2"})
	if err := far.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(func() { far.Shutdown() })
	defer stop()
	m := far.wan.LocalMember()
	if _, failed := n.wan.Join(t.Context(), []string{netip.AddrPortFrom(netip.MustParseAddr(m.Addr.String()), m.Port).String()}); failed != nil {
		t.Fatal(failed)
	}
	expect.Eventually(t, "the datacenter is noted", func() bool {
		b, _ := os.ReadFile(filepath.Join(n.dir, "data", "serf", "datacenters.json"))
		return strings.Contains(string(b), `"dc2"`)
	})
	stop()
	n.restart()
	if known := n.server().Trust.Plan.GossipDatacenters(); !slices.Equal(known, []string{"dc2"}) {
		t.Errorf("after the restart it knows %q", known)
	}
}

// The folder serf is in memory, and a reboot empties it. An agent that had a gossip key does not start in plaintext by itself.
func TestGossipKeyIsRememberedWithoutTheSerfFolder(t *testing.T) {
	t.Parallel()
	withKey := keys{"encrypt": testKey}
	for name, tc := range map[string]struct {
		server bool
		first  keys
		then   func(*node)
	}{
		"server":            {server: true, first: withKey},
		"client":            {first: withKey},
		"no keyring file":   {first: keys{"encrypt": testKey, "disable_keyring_file": true}},
		"key from a reload": {then: func(n *node) { n.reloads(withKey) }},
		"data of an earlier build": {first: withKey, then: func(n *node) {
			os.Remove(n.path("data/gossip-encrypted"))
			n.restart()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t, tc.server, tc.first)
			if err := n.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			if tc.then != nil {
				tc.then(n)
			}
			n.Shutdown()
			reboot := func(settings keys, want error) {
				t.Helper()
				if err := os.RemoveAll(n.path("data/serf")); err != nil {
					t.Fatal(err)
				}
				n.put(settings)
				n.build(n.load)
				err := n.Start(t.Context())
				if err == nil {
					n.Shutdown()
				}
				if !errors.Is(err, want) {
					t.Fatalf("the start with %v: %v, want %v", settings, err, want)
				}
			}
			reboot(nil, gossip.ErrKeyMissing)
			reboot(withKey, nil)
			reboot(keys{"encrypt_allow_plaintext": true}, nil)
			reboot(nil, nil)
		})
	}
}
