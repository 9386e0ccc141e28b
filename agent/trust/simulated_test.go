package trust

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"lictor/gossip"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// simulatedClient is a client agent on a simulated network and clock. Its three servers refuse TLS.
type simulatedClient struct {
	*Reconciler
	lags atomic.Bool
	down sync.Map // a set of addresses
}

// simulateClient runs test with one of so many agents.
func simulateClient(t *testing.T, agents int, test func(*testing.T, *simulatedClient)) {
	log := hclog.NewNullLogger()
	lan, err := gossip.Open(t.Context(), gossip.Config{
		Node: "c1", Datacenter: "dc1", Tags: map[string]string{"role": "node", "dc": "dc1"}, Simulation: poolOf(agents),
		Bind: netip.MustParseAddrPort("127.0.0.1:0"), Log: log, Keyring: gossip.KeyringConfig{Key: gossip.NewKey()},
	})
	must(t, err)
	defer lan.Shutdown()
	synctest.Test(t, func(t *testing.T) {
		c, conf := &simulatedClient{}, clientTLS(t)
		conns := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: c, TLS: conf})
		defer conns.Close()
		router := rpcroute.New("dc1", conns, rpcroute.Options{})
		var servers []rpcclient.Target
		for i := 1; i <= 3; i++ {
			servers = append(servers, rpcclient.Target{Addr: fmt.Sprintf("192.0.2.%d:8300", i), Datacenter: "dc1", Name: fmt.Sprint("s", i)})
		}
		router.SetServers("dc1", servers)

		cfg := &Settings{}
		cfg.Self.Datacenter, cfg.Self.Node = "dc1", "c1"
		c.Reconciler = New(Config{
			Settings: func() *Settings { return cfg }, LAN: lan, Router: router, Conns: conns, TLS: conf, Log: log, CloseRefused: func() {},
			Call:   func(context.Context, string, any, any) error { return wire.ErrNoService },
			Report: func() []byte { return []byte("report") },
			Pools:  func() iter.Seq2[gossip.Kind, *gossip.Pool] { return maps.All(map[gossip.Kind]*gossip.Pool{}) },
		})
		c.serverLags = func(ctx context.Context) bool { return c.lags.Load() && sleep.For(ctx, 100*time.Millisecond) }
		test(t, c)
	})
}

// clientTLS returns the settings of a client agent that could use TLS, and does not yet.
func clientTLS(t *testing.T) *tlsutil.Configurator {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1})
	must(t, err)
	stanza := tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}, nil)
	must(t, err)
	return conf
}

func (c *simulatedClient) Dial(_ context.Context, addr string) (net.Conn, error) {
	if _, isDown := c.down.Load(addr); isDown {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	}
	near, far := net.Pipe()
	go func() {
		far.Read(make([]byte, 1<<16))
		far.Close()
	}()
	return near, nil
}

// poolOf makes a lone member believe in so many agents.
type poolOf int

func (n poolOf) NumAlive() int { return int(n) }

func (poolOf) Transport(link memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
	return link
}
