package identity

import (
	"context"
	"net"
	"net/netip"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// A client agent skips the renewal that fetches the gossip keys only if its server names the agent's own key.
func TestKeyOfServer(t *testing.T) {
	t.Parallel()
	key, log := gossip.NewKey(), hclog.NewNullLogger()
	lan, err := gossip.Open(t.Context(), gossip.Config{
		Node: "c1", Datacenter: "dc1", Tags: map[string]string{"role": "node", "dc": "dc1"},
		Bind: netip.MustParseAddrPort("127.0.0.1:0"), Log: log, Keyring: gossip.KeyringConfig{Key: key},
	})
	must(t, err)
	t.Cleanup(func() { lan.Shutdown() })
	cfg := &Settings{}
	cfg.Self.Datacenter = "dc1"
	for name, row := range map[string]struct {
		answer string
		err    error
		want   bool
	}{
		"the same key":     {answer: gossip.Fingerprint(key), want: true},
		"another key":      {answer: gossip.Fingerprint(gossip.NewKey())},
		"an older release": {},
		"no answer":        {err: wire.ErrNoLeader},
	} {
		plan := func(_ context.Context, c *rpc.Call) error {
			if row.err != nil {
				return row.err
			}
			return c.Reply(&wire.SecurePlanReply{GossipKey: row.answer})
		}
		server, err := rpc.NewServer(rpc.ServerConfig{Table: rpc.Table{wire.MethodSecurePlan: {Access: wire.AllowAll, Handle: plan}}})
		must(t, err)
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		go server.Serve(t.Context(), ln)
		conns := rpc.NewPool(rpc.PoolConfig{})
		router := rpc.NewRouter("dc1", conns, rpc.RouterOptions{})
		router.SetServers("dc1", []rpc.Target{{Addr: ln.Addr().String(), Datacenter: "dc1", Name: "s1"}})
		k := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, Router: router, Log: log})
		if got := k.serverConfirmsKey(t.Context()); got != row.want {
			t.Errorf("%s: %t", name, got)
		}
		conns.Close()
	}
}
