package server

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"

	"lictor/internal/limit/connlimit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file says who a caller is. A Peer has its certificate and its address, from which its classes follow (see wire.Access).

// Peer identifies the other end of a connection. The server identifies its peers again when the TLS settings change (see
// Server.Recheck).
type Peer struct {
	Addr     net.Addr         // remote address of the TCP connection
	TLS      bool             // the connection is TLS
	Identity tlsutil.Identity // from the verified certificate; RoleNone if there is none
	// AddrRole is the role of the gossip member at the peer's address. If it is set, it takes precedence over Identity.Role. It is
	// set only in two cases:
	//   - verify_incoming is off, and the peer has no certificate that names a role.
	//   - The peer's certificate does not settle its role alone, and tlsutil.Identity.At finds that the certificate may be used in the
	//     role of that member. An example is a certificate with only a host name, at the address of a client agent.
	AddrRole tlsutil.Role
	// otherClasses has the classes of further members at the peer's address, as far as the peer may be one of them.
	otherClasses wire.Access
	// Unasked is true if the settings do not ask the peer to prove its role. There are two cases:
	//   - verify_incoming is off and gossip accepts plaintext, so any host can become a member.
	//   - verify_server_hostname is off, and the peer has a certificate that names no role. The holder of any certificate from the CA
	//     may then take part in the cluster.
	Unasked bool
	// Local is true if this process calls itself, without a connection.
	Local bool
	// Joining is true on a connection for joining agents. Presented is the certificate chain that such an agent has sent. The
	// handshake proves that the agent has the private key, but the chain is not verified: see
	// tlsutil.Configurator.IdentifyMember.
	Joining   bool
	Presented []*x509.Certificate
}

// memberRoles lists the roles that an address can have. The first one that a peer gets is its main role.
var memberRoles = [...]tlsutil.Role{tlsutil.RoleServer, tlsutil.RoleClient, tlsutil.RoleRemoteServer, tlsutil.RoleCLI}

// addRolesOfAddr gives the peer the roles of the members at its address, as far as its certificate permits them (see tlsutil.Identity.At).
// If trustsAddr is true, a peer whose certificate names no role gets all of them.
func (p *Peer) addRolesOfAddr(roles tlsutil.Roles, trustsAddr bool) {
	certified, hasMainRole := p.Identity, false
	for _, role := range memberRoles {
		if !roles.Has(role) {
			continue
		}
		identity, addrRole := certified.At(role)
		if addrAloneDecides := identity.Role == tlsutil.RoleNone && trustsAddr; addrAloneDecides {
			addrRole = role
		}
		switch isPermitted := identity.Role == role || addrRole == role; {
		case isPermitted && hasMainRole:
			p.otherClasses |= classOf[role]
		case isPermitted:
			p.Identity, p.AddrRole, hasMainRole = identity, addrRole, true
		}
	}
}

// onlyRole converts a Config.AddrRole, which may be nil, into a Config.AddrRoles.
func onlyRole(roleAt func(netip.Addr) tlsutil.Role) func(netip.Addr) tlsutil.Roles {
	return func(addr netip.Addr) tlsutil.Roles {
		if roleAt == nil {
			return 0
		}
		return tlsutil.RolesOf(roleAt(addr)) &^ tlsutil.RolesOf(tlsutil.RoleNone)
	}
}

// isRemoteServer reports whether the peer is a server of another datacenter, and cannot be an agent of this one.
func (p Peer) isRemoteServer() bool { return p.role() == tlsutil.RoleRemoteServer && !p.Local }

// isServer reports whether the peer is a server of any datacenter.
func (p Peer) isServer() bool { return p.Classes()&wire.AllowServers != 0 }

// role returns the role that the peer's address grants, or else the role in its certificate.
func (p Peer) role() tlsutil.Role {
	if p.AddrRole != tlsutil.RoleNone {
		return p.AddrRole
	}
	return p.Identity.Role
}

// remoteKey is the context key that marks a request for FromRemote.
type remoteKey struct{}

// FromRemote reports whether ctx belongs to a request from a server of another datacenter. Such a request must be answered in
// this datacenter. Forwarding it again could cause a loop when servers disagree about where a datacenter is.
func FromRemote(ctx context.Context) bool { return ctx.Value(remoteKey{}) != nil }

// Classes returns the access classes that the peer belongs to. They follow from its main role: AddrRole if it is set, and otherwise
// the role in the certificate. Classes need not compare the two, because AddrRole is set only to a role that the certificate permits. If
// several members use the peer's address, their classes are added on the same condition.
func (p Peer) Classes() wire.Access {
	if p.Local {
		return wire.AllowServer
	}
	if p.Joining {
		return wire.AllowJoining
	}
	class := classOf[p.role()] | p.otherClasses
	if p.Identity.Role == tlsutil.RoleCLI {
		// An operator's certificate keeps its class even if AddrRole has replaced its role, as for a client agent that runs with it.
		return class | wire.AllowCLI
	}
	if p.Identity.Role != tlsutil.RoleNone {
		return class
	}
	// The peer has no certificate that names a role. wire.AllowNobody is the class of such unidentified peers: it does not mean "deny all".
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
	transport := "plaintext"
	if p.TLS {
		transport = "TLS, " + p.Identity.String()
	}
	addr := "unknown address"
	if p.Addr != nil {
		addr = p.Addr.String()
	}
	return fmt.Sprintf("%s (%s; class %s)", addr, transport, p.Classes())
}

func addrIP(a net.Addr) netip.Addr { return connlimit.AddrPort(a).Addr() }
