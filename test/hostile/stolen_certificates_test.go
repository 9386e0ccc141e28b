package hostile

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// What somebody can do who has stolen the certificate of a client agent, or of a server
// of another datacenter, and what the operator of a client agent still can.
func TestStolenCertificates(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s1, _, c1 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
	harness.Must(t, c.Strict(ca, harness.Keys{"bootstrap_expect": 2}))
	harness.Must(t, c.StartAll())
	harness.AwaitLeader(t, c1)
	target := rpcclient.Target{Addr: s1.Addr(harness.RPCPort), Datacenter: "dc1", Name: "s1"}
	thieves := map[string]*rpcclient.Pool{}
	for _, name := range []string{"client.dc1.consul", "server.dc2.consul"} {
		thieves[name] = harness.DialAs(t, ca, name)
	}

	t.Run("gossip keys", func(t *testing.T) {
		for name, thief := range thieves {
			var seen wire.KeyringResponses
			harness.Must(t, harness.CallServer(t, thief, target, "Internal.KeyringOperation",
				&wire.KeyringRequest{Operation: wire.KeyringList}, &seen))
			if text := fmt.Sprintf("%+v", deref(seen.Responses)); strings.Contains(text, harness.GossipKey) || len(seen.Responses) < 2 {
				t.Errorf("%s reads the gossip key: %s", name, text)
			}
			for _, op := range []string{wire.KeyringInstall, wire.KeyringUse, wire.KeyringRemove} {
				for _, forwarded := range []bool{false, true} {
					req := &wire.KeyringRequest{Operation: op, Key: harness.OtherGossipKey, Forwarded: forwarded, Proof: []byte("x")}
					if err := harness.CallServer(t, thief, target, "Internal.KeyringOperation", req, nil); err == nil ||
						!strings.Contains(err.Error(), "did not prove") {
						t.Errorf("%s may %s a key: %v", name, op, err)
					}
				}
			}
		}
		for name, thief := range thieves {
			own, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(name, "client."), "server."), ".")
			for method, req := range map[string]any{
				"Secure.RotateKeys": &wire.RotateKeysRequest{Proof: []byte("x")},
				"Secure.KeyPhase":   &wire.KeyPhaseRequest{Change: wire.KeyChange{Phase: wire.KeysInstall, Key: "0011223344556677", Origin: own}, Proof: []byte("x")},
				"Secure.GossipKey":  &wire.GossipKeyRequest{Key: gossip.Fingerprint([]byte("0123456789abcdef")), Proof: []byte("x")},
			} {
				if err := harness.CallServer(t, thief, target, method, req, nil); err == nil {
					t.Errorf("%s may call %s without a gossip key", name, method)
				}
			}
			elsewhere := &wire.KeyPhaseRequest{Change: wire.KeyChange{Phase: wire.KeysInstall, Key: "0011223344556677", Origin: "dc9"}}
			if err := harness.CallServer(t, thief, target, "Secure.KeyPhase", elsewhere, nil); err == nil {
				t.Errorf("%s leads a change of the gossip key in the name of another datacenter", name)
			}
		}
		// The operator of a client agent has the key: nothing changes for him.
		for _, step := range [][]string{{"-install", harness.OtherGossipKey}, {"-use", harness.OtherGossipKey}, {"-remove", harness.GossipKey}} {
			r, err := c1.CLI(c.Dir, append([]string{"keyring"}, step...)...)
			harness.Must(t, err)
			if r.Code != 0 {
				t.Fatalf("keyring %s on a client agent: %s", step[0], r.Stderr)
			}
		}
		var pools []struct{ Keys map[string]int }
		harness.Must(t, c1.GetJSON("/v1/operator/keyring", &pools))
		for _, p := range pools {
			if len(pools) != 2 || len(p.Keys) != 1 || p.Keys[harness.OtherGossipKey] == 0 {
				t.Errorf("the client agent lists %+v, want the new key of both pools", pools)
			}
		}
	})

	t.Run("a voter", func(t *testing.T) {
		var conf struct {
			Servers []struct{ Node, ID, Address string }
		}
		harness.Must(t, c1.GetJSON("/v1/operator/raft/configuration", &conf))
		if len(conf.Servers) != 2 {
			t.Fatalf("the cluster has %+v", conf.Servers)
		}
		for _, s := range conf.Servers {
			for name, thief := range thieves {
				for method, req := range map[string]*wire.RaftRemovePeerRequest{
					"Operator.RaftRemovePeerByID":      {ID: s.ID},
					"Operator.RaftRemovePeerByAddress": {Address: s.Address},
				} {
					if err := harness.CallServer(t, thief, target, method, req, nil); err == nil || !strings.Contains(err.Error(), "still answers") {
						t.Errorf("%s takes %s out of the cluster: %v", name, s.Node, err)
					}
				}
				for _, id := range []string{strings.ToUpper(s.ID), " " + s.ID, ""} {
					if err := harness.CallServer(t, thief, target, "Operator.RaftRemovePeerByID", &wire.RaftRemovePeerRequest{ID: id}, nil); err == nil {
						t.Errorf("%s takes %q out of the cluster", name, id)
					}
				}
			}
		}
	})

	// Its gossip tags say that it is a server, and it has the gossip key. It listens where a
	// server would, and has the certificate of a client.
	t.Run("a false server", func(t *testing.T) {
		front := c.IP(100)
		stop := harness.PlayServer(t, front+":"+harness.RPCPort, harness.Issue(t, ca, "client.dc1.consul"), make(chan error, 100))
		defer stop()
		key, err := base64.StdEncoding.DecodeString(harness.OtherGossipKey)
		harness.Must(t, err)
		pool, err := gossip.Open(context.Background(), gossip.Config{
			Kind: gossip.LAN, Node: "false", NodeID: "11111111-2222-3333-4444-555555555555", Datacenter: "dc1", Server: true,
			Tags:    map[string]string{"role": "consul", "dc": "dc1", "id": "11111111-2222-3333-4444-555555555555", "port": "8300", "vsn": "2", "raft_vsn": "3", "build": "1.0.0:x"},
			Bind:    netip.MustParseAddrPort(front + ":" + harness.LANPort),
			Keyring: gossip.KeyringConfig{Key: key, VerifyIncoming: true, VerifyOutgoing: true},
		})
		harness.Must(t, err)
		defer pool.Shutdown()
		if n, failed := pool.Join(context.Background(), []string{s1.IP}); n != 1 {
			t.Fatalf("it does not join: %v", failed)
		}
		harness.Await(t, "the false server to be in the catalog", func() error {
			var node struct{ Node struct{ Node string } }
			if err := c1.GetJSON("/v1/catalog/node/false", &node); err != nil {
				return err
			}
			if node.Node.Node == "" {
				return errors.New("not yet")
			}
			return nil
		})
		var listed []struct{ Node string }
		harness.Must(t, c1.GetJSON("/v1/catalog/service/consul?consistent", &listed))
		if len(listed) != 2 || slices.ContainsFunc(listed, func(n struct{ Node string }) bool { return n.Node == "false" }) {
			t.Errorf("servers are %+v, want s1 and s2", listed)
		}
	})
}

func deref[T any](list []*T) []T {
	var out []T
	for _, p := range list {
		out = append(out, *p)
	}
	return out
}
