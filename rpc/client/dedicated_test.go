package client_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/tlsutil"
)

// Without verify_outgoing, a dedicated connection uses TLS if the server refuses plaintext, even before the pool's first call.
func TestFirstDialFallsBackToTLS(t *testing.T) {
	t.Parallel()
	authority := rpctest.NewCA(t)
	cert := authority.Issue(t, tlsutil.RoleServer, "dc1")
	peers := make(chan rpcserver.Peer, 1)
	_, target := rpctest.Serve(t, rpcserver.Config{
		TLS:  rpctest.Configurator(t, authority.Stanza(cert, true, true, true)),
		Raft: func(c net.Conn, peer rpcserver.Peer) { peers <- peer; c.Close() },
	})
	p := rpctest.Pool(t, rpctest.Configurator(t, authority.Stanza(cert, false, false, false)))
	c, err := p.Dial(rpctest.WithTimeout(t), target, rpc.ByteRaft)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.Write([]byte{0}) // the server may have closed the connection already
	rpctest.AwaitClose(t, c)
	if len(peers) == 0 || !(<-peers).TLS {
		t.Error("the connection has not reached Raft over TLS")
	}
}

// No dedicated connection outlives settings that refuse its server, whether it is open at the change or still being dialled. A dial takes
// the settings at its beginning, and lasts for seconds while a link is down. The caller learns why the connection has ended, and that its
// request may have run.
func TestRecheckEndsRefusedDedicatedConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		stanzaOf := func(authority *rpctest.CA, verifies bool) tlsutil.Stanza {
			return authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), false, verifies, verifies)
		}
		authority := rpctest.NewCA(t)
		strict, lax := stanzaOf(authority, true), stanzaOf(authority, false)
		server := rpctest.Configurator(t, strict)
		for _, change := range []tlsChange{
			{name: "the CA is dropped", before: strict, after: stanzaOf(rpctest.NewCA(t), true), reason: "authority"},
			{name: "the CA of DialVerified is dropped", before: lax, after: stanzaOf(rpctest.NewCA(t), false), dialsVerified: true, reason: "authority"},
			{name: "the server is revoked", before: strict, after: strict, revokes: true, reason: "revoked"},
			{name: "verify_outgoing is turned on", after: strict, reason: "verify_outgoing"},
			{name: "the certificate is renewed", before: strict, after: stanzaOf(authority, true)},
			{name: "the certificate of DialVerified is renewed", before: lax, after: stanzaOf(authority, false), dialsVerified: true},
		} {
			for _, protocol := range []byte{rpc.ByteRPC, rpc.ByteRaft, rpc.ByteSnapshot, rpc.ByteGossip, rpc.ByteGRPC} {
				for _, isDuringDial := range []bool{false, true} {
					if err := change.try(t, server, protocol, isDuringDial); err != nil {
						t.Errorf("%s, protocol %d, during the dial: %t: %v", change.name, protocol, isDuringDial, err)
					}
				}
			}
		}
	})
}

// tlsChange is a change of the TLS settings of a pool.
type tlsChange struct {
	name          string
	before, after tlsutil.Stanza
	revokes       bool   // the change revokes the server's certificate
	dialsVerified bool   // the connection is from DialVerified
	reason        string // a word of the error with which the connection ends, or "" if it stays open
}

// try makes the change while a dedicated connection is open or being dialled. It returns an error if the result is not the expected one.
func (change tlsChange) try(t *testing.T, server *tlsutil.Configurator, protocol byte, isDuringDial bool) error {
	conf, dialer := rpctest.Configurator(t, change.before), &echoDialer{server: server}
	p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf, Dialer: dialer})
	defer p.Close()
	apply := func() {
		if err := conf.Update(tlsutil.Config{InternalRPC: change.after, Datacenter: "dc1", Domain: "consul"}); err != nil {
			t.Error(err)
		}
		conf.RefuseRevoked(func(*x509.Certificate) bool { return change.revokes })
		p.Recheck()
	}
	if isDuringDial {
		dialer.beforeDial = apply
	}
	dial := p.Dial
	if change.dialsVerified {
		dial = p.DialVerified
	}
	c, err := dial(rpctest.WithTimeout(t), rpcclient.Target{Addr: "127.0.0.1:8300", Datacenter: "dc1"}, protocol)
	if handshakeRefuses := change.revokes && isDuringDial; handshakeRefuses != (err != nil) {
		return fmt.Errorf("the dial returns the error %v, want one: %t", err, handshakeRefuses)
	} else if handshakeRefuses {
		return nil
	}
	defer c.Close()
	if !isDuringDial {
		apply()
	}

	c.SetReadDeadline(time.Now().Add(time.Minute))
	_, readErr := io.Copy(io.Discard, c)
	if change.reason == "" {
		if !errors.Is(readErr, os.ErrDeadlineExceeded) {
			return fmt.Errorf("the connection ends with %v, want it open for a minute", readErr)
		}
		return nil
	}
	_, writeErr := c.Write([]byte{1})
	for _, err := range []error{readErr, writeErr} {
		if !rpc.Lost(err) || !strings.Contains(err.Error(), change.reason) {
			return fmt.Errorf("the connection ends with %v, want a lost connection and the reason %q", err, change.reason)
		}
	}
	return nil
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
