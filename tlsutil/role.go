// Package tlsutil makes every tls.Config of the agent, and reads and issues certificates. No other package does.
//
// A peer is always verified with the CAs that are configured now, even on a connection that was opened before the CAs
// changed, or in a resumed session (see resume.go). A peer's rights depend only on its Role, which comes from
// the DNS names in its verified certificate (or, for clients that Consul's CA has signed, from the SPIFFE ID). If the
// settings ask for verification and a necessary file is missing, the package returns an error; it never falls back to
// less security.
//
// One function judges the certificates of all peers, and one table says what each purpose requires: see verify.go.
//
// A company's CA may sign host names, which say nothing about roles. The role of such a peer depends on the peer's
// source address: see Identity.At.
//
// Only servers know which certificates were revoked (see RefuseRevoked). To exclude a certificate everywhere before it
// expires, replace the CA.
//
// In this package, "our certificate" and "our CAs" are those that this agent has loaded. A stanza is the block of the
// configuration for one protocol, internal RPC or HTTPS. The material of a protocol is its stanza after loading: the parsed
// certificate, key, CAs and settings.
package tlsutil

import (
	"cmp"
	"crypto/x509"
	"strings"
	"unicode/utf8"
)

// Role is what the holder of a certificate is in the cluster.
type Role uint8

// The roles. RoleNone has the fewest rights. The order matters: of several roles in one certificate, roleOf takes the lowest.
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

// roleOf returns the role that DNS names give, and the datacenter in the name. A name must have exactly the form
// <role>.<dc>.<domain>, without wildcards; upper and lower case do not matter. If several names give a role, roleOf returns
// the lowest Role. For example, a certificate with the names of a client and of a server gives RoleClient.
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

// roleOfName is like roleOf, for a single name. Names that are not ASCII give no role.
func roleOfName(name, dc, domain string) (Role, string) {
	for i := range len(name) {
		if name[i] >= utf8.RuneSelf {
			return RoleNone, ""
		}
	}
	name = strings.ToLower(name)
	kind, rest, _ := strings.Cut(name, ".")
	nameDC, ok := strings.CutSuffix(rest, "."+strings.ToLower(domain))
	if !ok || nameDC == "" || strings.ContainsAny(nameDC, ".*") {
		return RoleNone, ""
	}
	isOurDC := nameDC == strings.ToLower(dc)
	switch kind {
	case "server":
		if isOurDC {
			return RoleServer, nameDC
		}
		return RoleRemoteServer, nameDC
	case "client":
		if isOurDC {
			return RoleClient, nameDC
		}
	case "cli":
		if isOurDC {
			return RoleCLI, nameDC
		}
	}
	return RoleNone, ""
}

// ServerName returns the name that verify_server_hostname requires in a server's certificate.
func ServerName(dc, domain string) string {
	return "server." + strings.ToLower(dc) + "." + strings.ToLower(strings.TrimSuffix(domain, "."))
}

// ServerName returns the name that the certificate of a server in datacenter dc must have.
// If dc is "", it means the agent's own datacenter.
func (c *Configurator) ServerName(dc string) string {
	cfg := c.state.Load().cfg
	return ServerName(cmp.Or(dc, cfg.Datacenter), cfg.Domain)
}

// RoleText returns the role that the names in a certificate give: "server of dc1", "client
// of dc1", "CA" or "none". It does not verify the certificate.
func (c *Configurator) RoleText(cert *x509.Certificate) string {
	return describeRole(cert, strings.TrimSuffix(c.state.Load().cfg.Domain, "."))
}
