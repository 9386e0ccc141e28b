package server

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"
	"time"

	"lictor/rpc/internal/socket"
	"lictor/test/harness/expect"
)

// helloOnly ends a client's handshake after its first message.
type helloOnly struct{ net.Conn }

func (helloOnly) Read([]byte) (int, error) { return 0, net.ErrClosed }

// A server that comes back from a stall finds the first messages of clients that have given up. Those cost it no cryptography.
func TestNoHandshakeForAClientThatHasGone(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	s := &Server{}
	s.conns[groupUnknown].handshakes = make(handshakePermits, 1)
	for _, hasGone := range []bool{true, false} {
		client, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		tls.Client(helloOnly{client}, &tls.Config{ServerName: "server"}).Handshake()
		raw, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer raw.Close()
		if hasGone {
			client.Close()
			expect.Eventually(t, "the server's kernel knows that the client has gone", func() bool { return socket.PeerHasClosed(raw) })
		}
		errBegun := errors.New("the handshake has begun")
		conf := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, errBegun }}
		_, err = s.throttledHandshake(t.Context(), &serverConn{raw: raw}, conf, time.Now().Add(time.Minute))
		if errors.Is(err, errBegun) == hasGone {
			t.Errorf("the client has gone: %t: %v", hasGone, err)
		}
	}
}
