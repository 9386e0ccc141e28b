package agent

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"lictor/agent/members"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Whatever way the servers of a datacenter are away, no server has answered. Another server that
// forwards the call says so in its error, of which only the text arrives.
func TestServersAreAway(t *testing.T) {
	t.Parallel()
	answering := func(err error) func(*testing.T) string {
		return func(t *testing.T) string {
			s, failed := rpcserver.New(rpcserver.Config{Table: rpcserver.Table{"ACL.TokenRead": {
				Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return err },
			}}})
			if failed != nil {
				t.Fatal(failed)
			}
			ln := listen(t)
			ctx, cancel := context.WithCancel(context.Background())
			done := make(chan error, 1)
			go func() { done <- s.Serve(ctx, ln) }()
			t.Cleanup(func() { cancel(); <-done })
			return ln.Addr().String()
		}
	}
	for name, row := range map[string]struct {
		server     func(*testing.T) string // returns its address; nil if there is none
		unknown    bool                    // the datacenter was never seen
		unanswered bool
	}{
		"no path":           {nil, true, true},
		"no server is left": {nil, false, true},
		"refuses connections": {func(t *testing.T) string {
			ln := listen(t)
			ln.Close()
			return ln.Addr().String()
		}, false, true},
		"hangs":                  {func(t *testing.T) string { return accepting(t, func(c net.Conn) { io.Copy(io.Discard, c) }) }, false, true},
		"closes its connections": {func(t *testing.T) string { return accepting(t, func(c net.Conn) { c.Close() }) }, false, true},
		"ends in the middle of a call": {func(t *testing.T) string {
			return accepting(t, func(c net.Conn) {
				io.ReadFull(c, make([]byte, 40))
				c.Close()
			})
		}, false, true},
		"has no leader":           {answering(wire.ErrNoLeader), false, true},
		"is starting":             {answering(wire.ErrNotReady), false, true},
		"is stopping":             {answering(wire.ErrStopping), false, true},
		"has no memory":           {answering(wire.ErrBusy), false, true},
		"has too many requests":   {answering(wire.ErrLeaderBusy), false, true},
		"does not know the token": {answering(wire.ErrACLNotFound), false, false},
		"refuses the request":     {answering(wire.ErrPermissionDenied), false, false},
		"has a defect":            {answering(errors.New("boom")), false, false},
	} {
		for _, dc := range []string{"dc1", "dc2"} {
			if row.unknown && dc == "dc1" {
				continue
			}
			t.Run(name+" in "+dc, func(t *testing.T) {
				t.Parallel()
				pool := rpcclient.NewPool(rpcclient.PoolConfig{})
				defer pool.Close()
				router := rpcroute.New("dc1", pool, rpcroute.Options{HoldTimeout: 50 * time.Millisecond})
				if !row.unknown {
					router.SetServers(dc, []rpcclient.Target{{Addr: "127.0.0.1:1", Datacenter: dc, Name: "gone"}})
					router.SetServers(dc, nil)
				}
				if row.server != nil {
					router.SetServers(dc, []rpcclient.Target{{Addr: row.server(t), Datacenter: dc, Name: "s1"}})
				}
				limit := 30 * time.Second
				if name == "hangs" {
					limit = 300 * time.Millisecond
				}
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				err := router.Call(ctx, "ACL.TokenRead", &wire.ACLTokenReadRequest{}, nil, rpcroute.CallOptions{Datacenter: dc})
				if got := members.Unanswered(err) || rpc.Lost(err); err == nil || got != row.unanswered {
					t.Errorf("unanswered is %v for %v", got, err)
				}
				if err == nil || dc == "dc1" {
					return
				}
				if hopped := rpc.RemoteError("rpc error making call: " + err.Error()); members.Unanswered(hopped) != row.unanswered {
					t.Errorf("after a hop, unanswered is %v for %v", !row.unanswered, err)
				}
			})
		}
	}
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	return ln
}

// accepting returns the address of a server that does nothing but what handle does.
func accepting(t *testing.T, handle func(net.Conn)) string {
	t.Helper()
	ln := listen(t)
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				handle(c)
			}()
		}
	}()
	return ln.Addr().String()
}
