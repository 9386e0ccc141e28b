// Package tlsutil makes every tls.Config of the agent, and reads and issues certificates.
// No other package does.
//
// A peer is always verified with the CA that is configured now, even on a connection that
// was opened before the CA changed. For that reason, TLS sessions are never resumed. What a
// peer may do depends only on its Role, which comes from the DNS names in its verified
// certificate (or, for clients that Consul's CA has signed, from the SPIFFE ID). If the
// settings ask for verification and a file for it is missing, the package returns an error; it
// never falls back to less security.
//
// A company's CA may sign names of hosts, which say nothing about roles. The address from
// which such a peer calls then decides: see Identity.At.
//
// Only servers know which certificates were revoked (see RefuseRevoked). To exclude a
// certificate everywhere before it expires, replace the CA.
package tlsutil

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Role is what the holder of a certificate is in the cluster.
type Role uint8

// The roles. RoleNone has the fewest rights.
const (
	RoleNone         Role = iota // no verified certificate, or one with none of the names below
	RoleClient                   // client.<dc>.<domain>: a client agent of this datacenter
	RoleCLI                      // cli.<dc>.<domain>: an operator
	RoleServer                   // server.<dc>.<domain> of this datacenter
	RoleRemoteServer             // server.<dc>.<domain> of another datacenter
)

var roleNames = map[Role]string{RoleClient: "client", RoleCLI: "cli", RoleServer: "server", RoleRemoteServer: "remote server"}

func (r Role) String() string { return cmp.Or(roleNames[r], "none") }

// Roles is a set of roles.
type Roles uint8

// RolesOf returns the set of these roles.
func RolesOf(roles ...Role) (s Roles) {
	for _, r := range roles {
		s |= 1 << r
	}
	return s
}

// Has reports whether r is in the set.
func (s Roles) Has(r Role) bool { return s&(1<<r) != 0 }

// Identity describes the holder of a verified certificate.
type Identity struct {
	Role Role // from its exact names; if these are of several roles, the one with the fewest rights
	// Fits has the roles whose names the certificate is valid for, also because of a
	// wildcard. AddrRoles has those that the holder can have although no name says so.
	Fits, AddrRoles Roles
	Datacenter      string   // from the same name as Role
	Names           []string // DNS SANs
	Serial          string   // hexadecimal
	Issuer          string
	NotAfter        time.Time
}

// NeedsAddr reports whether the holder's address can give it another role than Role.
func (i Identity) NeedsAddr() bool { return i.AddrRoles != 0 || i.Fits&^RolesOf(i.Role) != 0 }

// At returns the identity of the holder if it calls from the address of a gossip member with
// the role addr. This makes a difference if its names fit several roles. addrRole is the role
// that only the address gives it, or RoleNone.
func (i Identity) At(addr Role) (at Identity, addrRole Role) {
	switch {
	case addr == RoleNone:
	case i.Fits.Has(addr):
		i.Role = addr
	case i.AddrRoles.Has(addr):
		return i, addr
	}
	return i, RoleNone
}

// String describes the identity for a log line. It quotes and shortens names, because a
// peer may have chosen them.
func (i Identity) String() string {
	if i.Serial == "" {
		return "no certificate"
	}
	return fmt.Sprintf("role %s, names %s, serial %s, issuer %.64q, expires %s",
		i.Role, quoteNames(i.Names), i.Serial, i.Issuer, i.NotAfter.UTC().Format(time.RFC3339))
}

// maxNames is the largest number of a certificate's names in a message.
const maxNames = 8

func quoteNames(names []string) string {
	if len(names) <= maxNames {
		return fmt.Sprintf("%.80q", names)
	}
	return fmt.Sprintf("%s and %d more]", strings.TrimSuffix(quoteNames(names[:maxNames]), "]"), len(names)-maxNames)
}

// identityOf returns the identity in a verified certificate.
func identityOf(leaf *x509.Certificate, dc, domain string) Identity {
	id := Identity{Names: leaf.DNSNames, Serial: leaf.SerialNumber.Text(16), Issuer: leaf.Issuer.CommonName, NotAfter: leaf.NotAfter}
	id.Role, id.Datacenter = roleOf(leaf.DNSNames, dc, domain)
	id.Fits = fits(leaf, id.Role, dc, domain)
	return id
}

// fits returns the roles in the datacenter dc whose names leaf is valid for. role is the one
// that its exact names give.
func fits(leaf *x509.Certificate, role Role, dc, domain string) Roles {
	list := RolesOf(role)
	for r, kind := range map[Role]string{RoleClient: "client", RoleServer: "server"} {
		if leaf.VerifyHostname(kind+"."+strings.ToLower(dc)+"."+strings.ToLower(domain)) == nil {
			list |= RolesOf(r)
		}
	}
	return list &^ RolesOf(RoleNone)
}

// addrRoles returns the roles that its address can give the holder of a certificate from our own
// CA. With verify_server_hostname, a server needs the name of one. Without it, every certificate
// that the CA signed may take part, as in Consul. But the certificate of a
// client agent is never that of a server.
func (i Identity) addrRoles(domain string, verifyServerHostname bool) Roles {
	isClient := func(name string) bool {
		name = strings.ToLower(name)
		return strings.HasPrefix(name, "client.") && strings.HasSuffix(name, "."+strings.ToLower(domain))
	}
	switch {
	case i.Role == RoleRemoteServer && !verifyServerHostname:
		return RolesOf(RoleServer) // all certificates may have been made for a datacenter with another name
	case i.Role != RoleNone:
		return 0
	case verifyServerHostname, slices.ContainsFunc(i.Names, isClient):
		return RolesOf(RoleClient)
	}
	return RolesOf(RoleClient, RoleServer, RoleRemoteServer)
}

// roleOf returns the role that DNS names give, and the datacenter in the name. A name must
// have exactly the form <role>.<dc>.<domain>, without wildcards; upper and lower case do
// not matter. If several names give a role, the one with the fewest rights counts. For
// example, a certificate with the names of a client and of a server is that of a client.
func roleOf(names []string, dc, domain string) (Role, string) {
	role, roleDC := RoleNone, ""
	for _, n := range names {
		r, d := roleOfName(n, dc, domain)
		if r == RoleNone {
			continue
		}
		if role == RoleNone || r < role {
			role, roleDC = r, d
		}
	}
	return role, roleDC
}

func roleOfName(name, dc, domain string) (Role, string) {
	for i := range len(name) {
		if name[i] >= 0x80 {
			return RoleNone, ""
		}
	}
	name = strings.ToLower(name)
	kind, rest, _ := strings.Cut(name, ".")
	nameDC, ok := strings.CutSuffix(rest, "."+strings.ToLower(domain))
	if !ok || nameDC == "" || strings.ContainsAny(nameDC, ".*") {
		return RoleNone, ""
	}
	ourDC := nameDC == strings.ToLower(dc)
	switch kind {
	case "server":
		if ourDC {
			return RoleServer, nameDC
		}
		return RoleRemoteServer, nameDC
	case "client":
		if ourDC {
			return RoleClient, nameDC
		}
	case "cli":
		if ourDC {
			return RoleCLI, nameDC
		}
	}
	return RoleNone, ""
}

// ServerName returns the name that verify_server_hostname requires in a server's certificate.
func ServerName(dc, domain string) string {
	return "server." + strings.ToLower(dc) + "." + strings.ToLower(strings.TrimSuffix(domain, "."))
}
