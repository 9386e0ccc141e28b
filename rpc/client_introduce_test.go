package rpc_test

import (
	"context"
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"

	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// introducer makes its caller known at the third attempt, if it is willing.
type introducer struct {
	willing bool
	calls   atomic.Int32
}

func (i *introducer) Introduce(context.Context, rpc.Target) bool {
	i.calls.Add(1)
	return i.willing
}

func (i *introducer) role(netip.Addr) tlsutil.Role {
	if i.calls.Load() < 3 {
		return tlsutil.RoleNone
	}
	return tlsutil.RoleRemoteServer
}

// A call is repeated only if the server does not know the caller, and only while the Introducer asks for that.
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
			_, target := serve(t, rpc.ServerConfig{AddrRole: i.role})
			p := rpc.NewPool(rpc.PoolConfig{Introducer: i})
			var err error
			if routed {
				r := rpc.NewRouter("dc1", p, rpc.RouterOptions{})
				r.SetServers("dc1", []rpc.Target{target})
				err = r.Call(withTimeout(t), row.method, &echo{}, &echo{}, rpc.CallOptions{})
			} else {
				err = p.Call(withTimeout(t), target, row.method, &echo{}, &echo{})
			}
			if !errors.Is(err, row.want) || i.calls.Load() != row.calls {
				t.Errorf("%+v, routed %t: %v after %d introductions", row, routed, err, i.calls.Load())
			}
			p.Close()
		}
	}
}
