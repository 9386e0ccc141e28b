package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file derives a peer's identity from the names in its verified certificate. An exact name gives a role directly.
// A wildcard or a plain host name gives a role only together with the peer's source address.

// Identity describes the holder of a verified certificate.
type Identity struct {
	Role Role // from the exact DNS names; if they name several roles, the one with the lowest value
	// Fits has every role for whose DNS name the certificate is valid, by an exact name or by a wildcard. AddrRoles has
	// the roles that the holder can get from its source address alone, without a matching name. See At.
	Fits, AddrRoles Roles
	Datacenter      string   // from the same name as Role
	Names           []string // DNS SANs
	Serial          string   // hexadecimal
	KeyID           string   // of its public key
	Issuer          string
	NotAfter        time.Time

	localDatacenter string   // the datacenter of the agent that verified the certificate
	remoteDCs       []string // the other datacenters for which the certificate is valid as a server certificate
}

// IsServerOf reports whether the certificate is valid for the servers of dc, which is another datacenter.
func (i Identity) IsServerOf(dc string) bool {
	named := i.Role == RoleRemoteServer && strings.EqualFold(i.Datacenter, dc)
	return named || slices.Contains(i.remoteDCs, strings.ToLower(dc))
}

// NeedsAddr reports whether the holder's source address can give it a role other than Role. See At.
func (i Identity) NeedsAddr() bool {
	fitsOtherRoles := i.Fits&^RolesOf(i.Role) != 0
	return i.AddrRoles != 0 || fitsOtherRoles
}

// At returns the identity of the holder if it connects from the address of a gossip member whose role is memberRole.
//   - If Fits has memberRole, the certificate proves that role. The returned identity has the role, and addrRole is RoleNone.
//     An example is the name *.dc1.consul at the address of a server of dc1.
//   - If only AddrRoles has memberRole, the role rests on the address alone. The identity is unchanged, and addrRole is
//     memberRole. An example is a plain host name at the address of a client agent.
//   - Otherwise the identity is unchanged, and addrRole is RoleNone.
func (i Identity) At(memberRole Role) (identity Identity, addrRole Role) {
	switch {
	case memberRole == RoleNone || memberRole == i.Role: // the address adds nothing
	case i.Fits.Has(memberRole):
		i.Role, i.Datacenter = memberRole, i.localDatacenter
		if memberRole == RoleRemoteServer && len(i.remoteDCs) > 0 {
			i.Datacenter = i.remoteDCs[0]
		}
	case i.AddrRoles.Has(memberRole):
		return i, memberRole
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

// Identify returns the identity in the peer's certificate, if the current CAs verify it. If the certificate is missing, invalid
// or revoked, or if cs is nil (plaintext), Identify returns the zero Identity, which has no role. If the certificate's CA is not
// trusted for the role that the certificate names, the identity has the names but no role.
func (c *Configurator) Identify(cs *tls.ConnectionState) Identity {
	return c.OpenSince(time.Time{}).Identify(cs)
}

// IdentifyCaller is like Identify, for a chain without its connection. The result says who owns the certificate. It does not prove that
// the sender of the chain has the private key.
func (c *Configurator) IdentifyCaller(chain []*x509.Certificate) Identity {
	return c.verifier(c.state.Load()).identifyCaller(claim{as: asCaller, chain: chain})
}

// identifyConn is like identifyCaller, for the peer of an incoming TLS connection.
func (v verifier) identifyConn(cs *tls.ConnectionState) Identity {
	caller := claim{as: asCaller, chain: cs.PeerCertificates}
	// The role depends on the CA, and our CAs give the most. A reload may have brought one that the handshake did not know. The chains of
	// the handshake would not show that CA, so they are not used then.
	ours := v.st.rpc
	mayLackOurCA := len(ours.stillValid(cs.VerifiedChains, v.now)) == 0 && ours.isNamedAsIssuer(cs.PeerCertificates)
	if !mayLackOurCA {
		caller.verified = cs.VerifiedChains
	}
	return v.identifyCaller(caller)
}

// identifyCaller returns the identity of a caller of the RPC port, or the zero Identity if the verifier refuses the claim.
func (v verifier) identifyCaller(caller claim) Identity {
	chains, err := v.verify(caller)
	if err != nil {
		return Identity{}
	}
	id, fromOurCA := v.st.identify(chains)
	if fromOurCA {
		id.AddrRoles = id.addrRoles(v.st.cfg.Domain, v.st.rpc)
	}
	return id
}

// identify returns the identity of a peer whose chains the verifier has returned. The CA limits the role:
//   - Our own CAs give every role. Only they give further roles by wildcards.
//   - The CAs of AcceptClients give only RoleClient.
//   - The CAs of TrustDatacenters give only RoleRemoteServer, and only for their own datacenter.
func (st *state) identify(chains [][]*x509.Certificate) (id Identity, fromOurCA bool) {
	leaf, dc := chains[0][0], st.cfg.Datacenter
	id = identityOf(leaf, dc, st.cfg.Domain)
	// A client certificate from Consul's CA has its role in the SPIFFE ID, not in a DNS name.
	if subject, fromConsul := ClientOfConsul(leaf); fromConsul && id.Role == RoleNone && strings.EqualFold(subject.Datacenter, dc) {
		id.Role, id.Datacenter = RoleClient, strings.ToLower(dc)
	}
	signedBy := func(m *material) bool { return slices.ContainsFunc(chains, m.isRootOf) }
	switch {
	case signedBy(st.rpc):
		return id, true
	case id.Role == RoleClient && signedBy(st.clients):
	case id.Role == RoleRemoteServer && signedBy(st.forServersOf(id.Datacenter)):
	default:
		id.Role, id.Datacenter = RoleNone, ""
	}
	return id.withoutExtraRoles(), false
}

// identityOf returns the identity that the names in a certificate give, whichever CA has signed it.
func identityOf(leaf *x509.Certificate, dc, domain string) Identity {
	id := Identity{Names: leaf.DNSNames, Serial: leaf.SerialNumber.Text(16), Issuer: leaf.Issuer.CommonName, NotAfter: leaf.NotAfter}
	id.KeyID = KeyIDOf(leaf)
	id.Role, id.Datacenter = roleOf(leaf.DNSNames, dc, domain)
	id.localDatacenter, id.remoteDCs = strings.ToLower(dc), remoteDatacenters(leaf.DNSNames, dc, domain)
	id.Fits = matchingRoles(leaf, id.Role, dc, domain)
	if len(id.remoteDCs) > 0 {
		id.Fits |= RolesOf(RoleRemoteServer)
	}
	return id
}

// withoutExtraRoles returns the identity reduced to Role and Datacenter: wildcards and further names give no additional role.
func (i Identity) withoutExtraRoles() Identity {
	i.Fits, i.remoteDCs = RolesOf(i.Role)&^RolesOf(RoleNone), nil
	return i
}

// remoteDatacenters returns the datacenters, other than dc, whose server name is matched by one of the names. For example,
// both server.dc2.consul and *.dc2.consul yield "dc2".
//
// A wildcard such as *.service.consul yields "service", which is no datacenter. That is harmless, because a wildcard gives
// RoleRemoteServer only to a holder that connects from the address of such a server.
func remoteDatacenters(names []string, dc, domain string) (list []string) {
	for _, name := range names {
		if parent, isWildcard := strings.CutPrefix(name, "*."); isWildcard {
			name = "server." + parent
		}
		if role, remoteDC := roleOfName(name, dc, domain); role == RoleRemoteServer {
			list = append(list, remoteDC)
		}
	}
	return list
}

// matchingRoles returns the roles in the datacenter dc for whose DNS name leaf is valid, wildcards included. role is
// the role from the exact names of leaf.
func matchingRoles(leaf *x509.Certificate, role Role, dc, domain string) Roles {
	list := RolesOf(role)
	for r, kind := range map[Role]string{RoleClient: "client", RoleServer: "server"} {
		if leaf.VerifyHostname(kind+"."+strings.ToLower(dc)+"."+strings.ToLower(domain)) == nil {
			list |= RolesOf(r)
		}
	}
	return list &^ RolesOf(RoleNone)
}

// addrRoles returns Identity.AddrRoles for a certificate from our own CAs: the roles that its holder gets by connecting from the
// address of a member with that role. ourMaterial has this agent's own certificate and TLS settings for RPC.
//
// The address can give RoleClient to a certificate that names no role, or that names an operator.
//
// The address can give a server role only if verify_server_hostname is off, as in Consul. It then depends on the certificate:
//   - That of a server of this datacenter needs no further role.
//   - That of an operator gets no server role.
//   - That of a server of another datacenter can get RoleServer.
//   - That of a client agent gets no server role (CVE-2021-37219), unless this agent itself runs with a client certificate.
//     In that case it can get RoleServer and RoleRemoteServer.
//   - Any other certificate can get RoleServer and RoleRemoteServer.
func (i Identity) addrRoles(domain string, ourMaterial *material) (roles Roles) {
	if i.Role == RoleNone || i.Role == RoleCLI {
		roles = RolesOf(RoleClient)
	}
	isClientCert := i.Role == RoleClient || hasClientName(i.Names, domain)
	oursIsClientCert := ourMaterial.cert != nil && ourMaterial.settings.CertRole != RoleServer && hasClientName(ourMaterial.cert.Leaf.DNSNames, domain)
	switch {
	case ourMaterial.settings.VerifyServerHostname, i.Role == RoleServer, i.Role == RoleCLI:
		// The address gives no server role: the server name is required, the holder is a server already, or it is an operator.
	case i.Role == RoleRemoteServer:
		// The holder may be a local server, because all certificates may have been made for a datacenter with another name.
		roles |= RolesOf(RoleServer)
	case !isClientCert || oursIsClientCert:
		roles |= RolesOf(RoleServer, RoleRemoteServer)
	}
	return roles
}

// hasClientName reports whether one of the names has the form client.<dc>.<domain>, for any datacenter.
func hasClientName(names []string, domain string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		name = strings.ToLower(name)
		return strings.HasPrefix(name, "client.") && strings.HasSuffix(name, "."+strings.ToLower(domain))
	})
}
