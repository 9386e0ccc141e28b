package rpc_test

import (
	"net"
	"testing"

	"lictor/rpc"
	"lictor/tlsutil"
)

// Without verify_outgoing, a dedicated connection uses TLS if the server refuses plaintext, even before the pool's first call.
func TestFirstDialFallsBackToTLS(t *testing.T) {
	t.Parallel()
	authority := newCA(t)
	cert := authority.issue(t, tlsutil.RoleServer, "dc1")
	peers := make(chan rpc.Peer, 1)
	_, target := serve(t, rpc.ServerConfig{
		TLS:  configurator(t, authority.stanza(cert, true, true, true)),
		Raft: func(c net.Conn, peer rpc.Peer) { peers <- peer; c.Close() },
	})
	p := pool(t, configurator(t, authority.stanza(cert, false, false, false)))
	c, err := p.Dial(withTimeout(t), target, rpc.ByteRaft)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.Write([]byte{0}) // the server may have closed the connection already
	closed(t, c)
	if len(peers) == 0 || !(<-peers).TLS {
		t.Error("the connection has not reached Raft over TLS")
	}
}
