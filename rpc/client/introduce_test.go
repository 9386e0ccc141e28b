package client_test

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
	"lictor/tlsutil"
)

// introducer makes its caller known at the third attempt, if it is willing.
type introducer struct {
	willing bool
	calls   atomic.Int32
}

func (i *introducer) Introduce(context.Context, rpcclient.Target) bool {
	i.calls.Add(1)
	return i.willing
}

func (i *introducer) role(netip.Addr) tlsutil.Role {
	if i.calls.Load() < 3 {
		return tlsutil.RoleNone
	}
	return tlsutil.RoleRemoteServer
}

// A call is repeated only if the server does not know the caller, and while the Introducer asks for that. The router's hold timeout has
// passed at the first refusal.
func TestIntroducer(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		method  string
		willing bool
		calls   int32
		want    error
	}{
		{"For.Remote", true, 3, nil},
		{"For.Remote", false, 1, wire.ErrUnknownCaller},
		{"Status.Ping", true, 0, nil},
		{"Bad.Error", true, 0, wire.Error("no such luck")},
	} {
		for _, routed := range []bool{false, true} {
			i := &introducer{willing: row.willing}
			_, target := rpctest.Serve(t, rpcserver.Config{AddrRole: i.role})
			p := rpcclient.NewPool(rpcclient.PoolConfig{Introducer: i})
			var err error
			if routed {
				r := rpcroute.New("dc1", p, rpcroute.Options{HoldTimeout: time.Nanosecond})
				r.SetServers("dc1", []rpcclient.Target{target})
				err = r.Call(rpctest.WithTimeout(t), row.method, &rpctest.Echo{}, &rpctest.Echo{}, rpcroute.CallOptions{})
			} else {
				err = p.Call(rpctest.WithTimeout(t), target, row.method, &rpctest.Echo{}, &rpctest.Echo{})
			}
			if !errors.Is(err, row.want) || i.calls.Load() != row.calls {
				t.Errorf("%s, willing %t, routed %t: got %v after %d introductions, want %v after %d",
					row.method, row.willing, routed, err, i.calls.Load(), row.want, row.calls)
			}
			p.Close()
		}
	}
}

// Gossip can tell an agent of a server before it tells that server of the agent: after a join, or when the agent refutes that it has failed
// or left. The Introducer has nothing to announce then.
func TestACallWaitsUntilGossipKnowsTheCaller(t *testing.T) {
	const hold, soon = 7 * time.Second, 2 * time.Second // simulated
	for _, row := range []struct {
		name, method string
		role         tlsutil.Role
		knownAfter   time.Duration
		open         bool // gossip accepts plaintext
		want         error
		least, most  time.Duration
	}{
		{"a client", "For.Client", tlsutil.RoleClient, soon, false, nil, soon, hold},
		{"a client, with plaintext gossip", "For.Client", tlsutil.RoleClient, soon, true, nil, soon, hold},
		{"a remote server", "For.Remote", tlsutil.RoleRemoteServer, soon, false, nil, soon, hold},
		{"an outsider", "For.Client", tlsutil.RoleNone, 0, false, wire.ErrUnknownCaller, hold, hold},
		{"a client that calls a method for servers", "For.Server", tlsutil.RoleClient, 0, false, wire.ErrPermissionDenied, 0, 0},
	} {
		t.Run(row.name, func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				network, begun := new(memnet.Network), time.Now()
				ln, err := network.Listen(netip.MustParseAddrPort("127.0.0.2:8300"))
				if err != nil {
					t.Fatal(err)
				}
				role := func(netip.Addr) tlsutil.Role {
					if time.Since(begun) < row.knownAfter {
						return tlsutil.RoleNone
					}
					return row.role
				}
				_, target := rpctest.ServeOn(t, ln, rpcserver.Config{AddrRole: role, Open: func() bool { return row.open }})
				p := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: rpctest.MemoryDialer{Network: network}, Introducer: &introducer{}})
				defer p.Close()
				r := rpcroute.New("dc1", p, rpcroute.Options{HoldTimeout: hold})
				r.SetServers("dc1", []rpcclient.Target{target})
				err = r.Call(t.Context(), row.method, &rpctest.Echo{}, &rpctest.Echo{}, rpcroute.CallOptions{})
				if took := time.Since(begun); !errors.Is(err, row.want) || took < row.least || took > row.most {
					t.Errorf("got %v after %s, want %v after %s to %s", err, took, row.want, row.least, row.most)
				}
			})
		})
	}
}
