package server_test

import (
	"net"
	"testing"

	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A peer without a role gets AllowUnasked only if it does not have to prove a role. A role in a certificate is never widened.
func TestClassesOfUnaskedPeers(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		peer rpcserver.Peer
		want wire.Access
	}{
		"must prove a role":     {rpcserver.Peer{}, wire.AllowNobody},
		"need not prove a role": {rpcserver.Peer{Unasked: true}, wire.AllowNobody | wire.AllowUnasked},
		"has proved a role":     {rpcserver.Peer{Unasked: true, Identity: tlsutil.Identity{Role: tlsutil.RoleClient}}, wire.AllowClient},
		"is joining":            {rpcserver.Peer{Unasked: true, Joining: true}, wire.AllowJoining},
	} {
		if got := row.peer.Classes(); got != row.want {
			t.Errorf("a peer that %s: %v, want %v", name, got, row.want)
		}
	}
}

func TestPeerString(t *testing.T) {
	t.Parallel()
	addr := &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 4000}
	for want, peer := range map[string]rpcserver.Peer{
		"this agent": {Local: true},
		"unknown address (plaintext; class nobody)":          {},
		"192.0.2.1:4000 (plaintext; class nobody)":           {Addr: addr},
		"192.0.2.1:4000 (TLS, no certificate; class nobody)": {Addr: addr, TLS: true},
	} {
		if got := peer.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
