package client_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"testing"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// sharedListener hands each connection to the test, too.
type sharedListener struct {
	net.Listener
	conn chan net.Conn
}

func (l sharedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.conn <- conn
	}
	return conn, err
}

// A server dies after it has received a request. On every kind of connection, the caller learns that the request may have run.
func TestARequestLosesItsAnswer(t *testing.T) {
	t.Parallel()
	snapshot := func(p *rpcclient.Pool, ctx context.Context, target rpcclient.Target, request string, _, _ any) error {
		conn, err := p.Dial(ctx, target, rpc.ByteSnapshot)
		if err != nil {
			return err
		}
		defer conn.Close()
		io.WriteString(conn, request)
		return rpc.ReadObject(bufio.NewReader(conn), rpcserver.ShortBody, new(rpctest.Echo))
	}
	for _, row := range []struct {
		name, method string
		send         func(p *rpcclient.Pool, ctx context.Context, target rpcclient.Target, method string, args, reply any) error
		unknown      bool // the error must say that the outcome is unknown
	}{
		{"pooled write", wire.MethodKVSApply, (*rpcclient.Pool).Call, true},
		{"pooled read", wire.MethodKVSGet, (*rpcclient.Pool).Call, false},
		{"verified write", wire.MethodKVSApply, (*rpcclient.Pool).CallVerified, true},
		{"verified read", wire.MethodKVSGet, (*rpcclient.Pool).CallVerified, false},
		{"snapshot", "Snapshot.Save", snapshot, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			ca := rpctest.NewCA(t)
			conf := rpctest.Configurator(t, ca.Stanza(ca.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))
			socket, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			ln := sharedListener{socket, make(chan net.Conn, 1)}
			die := func(context.Context, *rpcserver.Call) error { return (<-ln.conn).Close() }
			_, target := rpctest.ServeOn(t, ln, rpcserver.Config{
				TLS: conf, Table: rpcserver.Table{row.method: {Access: wire.AllowAll, Handle: die}},
				Snapshot: func(conn net.Conn, _ rpcserver.Peer) { conn.Close() },
			})

			err = row.send(rpctest.Pool(t, conf), rpctest.WithTimeout(t), target, row.method, rpctest.Echo{}, nil)
			if !rpc.Lost(err) || errors.Is(err, wire.ErrOutcomeUnknown) != row.unknown {
				t.Errorf("Lost is %t for the error %v", rpc.Lost(err), err)
			}
		})
	}
}
