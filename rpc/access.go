package rpc

import (
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"lictor/connlimit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Handler serves one call. It runs on the goroutine of the conversation. ctx ends when the
// server stops, or when the connection is lost or is no longer permitted. The text of a
// returned error is sent to the caller, so it must not contain secrets.
type Handler func(ctx context.Context, call *Call) error

// Row describes a method: its handler, who may call it, and how large a request may be.
// If Stream is set, the handler may send frames after its reply (see Call.Send).
type Row struct {
	Access wire.Access
	Handle Handler
	Stream bool
	// Body is the size limit of the request body in bytes. Zero means ShortBody.
	Body int
}

// Table maps "Service.Method" to its row. NewServer refuses a row that permits no callers.
type Table map[string]Row

// check returns what is wrong with the table.
func (t Table) check() error {
	for _, name := range slices.Sorted(maps.Keys(t)) {
		row := t[name]
		service, method, ok := strings.Cut(name, ".")
		switch {
		case !ok || service == "" || method == "" || len(name) > maxMethodName:
			return fmt.Errorf("rpc: method %q: want Service.Method", name)
		case row.Access == 0 || row.Access&^(wire.AllowAll|wire.AllowJoining|wire.AllowUnasked) != 0:
			return fmt.Errorf("rpc: method %s: its row does not say who may call it", name)
		case row.Handle == nil:
			return fmt.Errorf("rpc: method %s: no handler", name)
		}
	}
	return nil
}

// Peer says who is at the other end of a connection. The server decides it again when the
// TLS settings change (see Server.Recheck).
type Peer struct {
	Addr     net.Addr         // remote address of the TCP connection
	TLS      bool             // the connection is TLS
	Identity tlsutil.Identity // from the verified certificate; RoleNone if there is none
	// AddrRole is the role of the gossip member at the peer's address. It is set only if the
	// address counts: verify_incoming is off and the certificate gives the peer no role, or the
	// certificate leaves it open (see tlsutil.Identity.At).
	AddrRole tlsutil.Role
	// Unasked is true if the peer does not have to prove who it is. There are two cases:
	//   - verify_incoming is off, and gossip accepts plaintext, so anybody can become a member.
	//   - verify_server_hostname is off, and the peer has a certificate that names no role. Every
	//     certificate of the CA may take part then.
	Unasked bool
	// Local is true if this process calls itself, without a connection.
	Local bool
	// Joining is true on a connection for agents that join. Presented is the certificate
	// chain that such an agent has shown. It has the private key, but nothing else is
	// verified: see tlsutil.Configurator.IdentifyMember.
	Joining   bool
	Presented []*x509.Certificate
}

// remote reports whether the peer is a server of another datacenter.
func (p Peer) remote() bool { return p.role() == tlsutil.RoleRemoteServer && !p.Local }

func (p Peer) role() tlsutil.Role {
	if p.AddrRole != tlsutil.RoleNone {
		return p.AddrRole
	}
	return p.Identity.Role
}

type remoteKey struct{}

// FromRemote reports whether ctx belongs to a request from a server of another datacenter.
// Such a request must be answered here. If it were forwarded again, requests could go in
// circles when servers disagree about where a datacenter is.
func FromRemote(ctx context.Context) bool { return ctx.Value(remoteKey{}) != nil }

// Classes returns the classes that the peer belongs to. If its certificate names one role,
// only the certificate counts, and not the address.
func (p Peer) Classes() wire.Access {
	if p.Local {
		return wire.AllowServer
	}
	if p.Joining {
		return wire.AllowJoining
	}
	class := classOf[p.role()]
	if p.Identity.Role != tlsutil.RoleNone {
		return class
	}
	if p.Unasked {
		class |= wire.AllowUnasked
	}
	return class | wire.AllowNobody
}

// IP returns the address that the peer calls from, or the zero Addr if it has none.
func (p Peer) IP() netip.Addr { return addrIP(p.Addr) }

var classOf = map[tlsutil.Role]wire.Access{
	tlsutil.RoleClient:       wire.AllowClient,
	tlsutil.RoleCLI:          wire.AllowCLI,
	tlsutil.RoleServer:       wire.AllowServer,
	tlsutil.RoleRemoteServer: wire.AllowRemoteServer,
}

// String names the peer for a log line.
func (p Peer) String() string {
	if p.Local {
		return "this agent"
	}
	how := "plaintext"
	if p.TLS {
		how = "TLS, " + p.Identity.String()
	}
	addr := "unknown address"
	if p.Addr != nil {
		addr = p.Addr.String()
	}
	return fmt.Sprintf("%s (%s; class %s)", addr, how, p.Classes())
}

func addrIP(a net.Addr) netip.Addr { return connlimit.AddrPort(a).Addr() }
