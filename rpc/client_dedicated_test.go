package rpc_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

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

// No dedicated connection outlives settings that refuse its server, whether it is open at the change or still being dialled. A dial takes
// the settings at its beginning, and lasts for seconds while a link is down.
func TestRecheckEndsRefusedDedicatedConnections(t *testing.T) {
	t.Parallel()
	stanzaOf := func(authority *ca) tlsutil.Stanza {
		return authority.stanza(authority.issue(t, tlsutil.RoleServer, "dc1"), false, true, true)
	}
	authority := newCA(t)
	verifying := stanzaOf(authority)
	server := configurator(t, stanzaOf(authority))
	for _, change := range []struct {
		name                 string
		before, after        tlsutil.Stanza
		revokes, isPermitted bool
	}{
		{name: "the CA is dropped", before: verifying, after: stanzaOf(newCA(t))},
		{name: "the server is revoked", before: verifying, after: verifying, revokes: true},
		{name: "verify_outgoing is turned on", after: verifying},
		{name: "the certificate is renewed", before: verifying, after: stanzaOf(authority), isPermitted: true},
	} {
		for _, protocol := range []byte{rpc.ByteRPC, rpc.ByteRaft, rpc.ByteSnapshot, rpc.ByteGossip, rpc.ByteGRPC} {
			for _, isDuringDial := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/protocol %d/during the dial: %t", change.name, protocol, isDuringDial), func(t *testing.T) {
					t.Parallel()
					conf, dialer := configurator(t, change.before), &echoDialer{server: server}
					p := rpc.NewPool(rpc.PoolConfig{TLS: conf, DrainGrace: time.Nanosecond, Dialer: dialer})
					defer p.Close()
					applyChange := func() {
						if err := conf.Update(tlsutil.Config{InternalRPC: change.after, Datacenter: "dc1", Domain: "consul"}); err != nil {
							t.Error(err)
						}
						conf.RefuseRevoked(func(*x509.Certificate) bool { return change.revokes })
						p.Recheck()
					}
					if isDuringDial {
						dialer.beforeDial = applyChange
					}
					c, err := p.Dial(withTimeout(t), rpc.Target{Addr: "127.0.0.1:8300", Datacenter: "dc1"}, protocol)
					if handshakeRefuses := change.revokes && isDuringDial; handshakeRefuses != (err != nil) {
						t.Fatalf("Dial returns the error %v, want one: %t", err, handshakeRefuses)
					} else if handshakeRefuses {
						return
					}
					defer c.Close()
					if !isDuringDial {
						applyChange()
					}
					if !change.isPermitted {
						closed(t, c)
						return
					}
					go c.Write([]byte{1})
					if _, err := io.ReadFull(c, make([]byte, 2)); err != nil {
						t.Errorf("a connection that the new settings permit has the error %v, want the echo of two bytes", err)
					}
				})
			}
		}
	}
}

// echoDialer connects to a server that sends everything back, and never closes a connection.
type echoDialer struct {
	server     *tlsutil.Configurator
	beforeDial func() // may be nil
}

func (d *echoDialer) Dial(context.Context, string) (net.Conn, error) {
	if d.beforeDial != nil {
		d.beforeDial()
	}
	conf, err := d.server.IncomingRPC()
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	go func() {
		defer io.Copy(io.Discard, far) // a write to a pipe blocks until it is read
		first := make([]byte, 1)
		if _, err := far.Read(first); err == nil && first[0] == rpc.ByteTLS {
			secured := tls.Server(far, conf)
			io.Copy(secured, secured)
		}
	}()
	return near, nil
}
