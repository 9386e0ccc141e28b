package authority

import (
	"cmp"
	"crypto"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Member is an agent that gets a certificate.
type Member struct {
	Role       tlsutil.Role // RoleServer or RoleClient
	Datacenter string
	Domain     string
	Node       string    // "" if it is not known
	Open       bool      // the certificate is from auto_encrypt, and does not prove membership
	Since      time.Time // when the agent became a member; the zero time means now
	DNSNames   []string  // additional SANs
	IPs        []net.IP  // additional SANs
	// Addr is the agent's advertised address, or zero. It becomes a SAN, so that programs can verify the agent's HTTPS API by address. Unlike
	// IPs, it follows the agent to another address.
	Addr netip.Addr
}

// AgentRole returns the role in the certificate of a server, or else of a client agent.
func AgentRole(isServer bool) tlsutil.Role {
	if isServer {
		return tlsutil.RoleServer
	}
	return tlsutil.RoleClient
}

// Addresses returns IPs and Addr. It leaves Addr out if that is a loopback address, which identifies no machine.
func (m Member) Addresses() []net.IP {
	ip := net.IP(m.Addr.Unmap().AsSlice())
	if !m.Addr.IsValid() || ip.IsLoopback() || slices.ContainsFunc(m.IPs, ip.Equal) {
		return m.IPs
	}
	return append(slices.Clip(m.IPs), ip)
}

// Issue returns a certificate in PEM for an agent with the public key pub, followed by root.IntermediateCerts. root is the CA that
// signs the certificate, and the certificate expires no later than that CA. All names come from m. Issue returns ErrNoKey if this
// server does not have the private key of root.
func (a *Authority) Issue(root *wire.CARoot, pub crypto.PublicKey, m Member, lifetime time.Duration) ([]byte, error) {
	caPEM, err := a.useKeyPair(root.ID)
	if err != nil {
		return nil, err
	}
	return issue(root, caPEM, pub, m, lifetime)
}

// issue is Issue with the private key in caPEM.
func issue(root *wire.CARoot, caPEM []byte, pub crypto.PublicKey, m Member, lifetime time.Duration) ([]byte, error) {
	r := tlsutil.CertRequest{
		Kind: m.Role, Datacenter: m.Datacenter, Domain: m.Domain, Lifetime: lifetime,
		Open: m.Open, Since: m.Since, DNSNames: m.DNSNames, IPs: m.Addresses(),
	}
	if tlsutil.IsDNSName(m.Node) {
		r.Node = m.Node
	}
	if m.Node != "" {
		r.URI = m.uri(ClusterID(root))
	}
	cert, err := tlsutil.IssueForKey(&tlsutil.Pair{Cert: caPEM, Key: caPEM}, pub, r)
	if err != nil {
		return nil, err
	}
	return withChain(cert, caPEM, root)
}

// IsPrivilegedName reports whether a DNS name is that of the servers or the operators of a datacenter, or is below one of them.
// Servers refuse the whole request of a client agent that asks for such a name.
func IsPrivilegedName(name, dc, domain string) bool {
	absolute := func(name string) string { return "." + strings.ToLower(strings.TrimSuffix(name, ".")) }
	name, zone := absolute(name), absolute(dc+"."+domain)
	return strings.HasSuffix(name, ".server"+zone) || strings.HasSuffix(name, ".cli"+zone)
}

// IssueForSubject is like Issue, for a service or a server of Consul.
func (a *Authority) IssueForSubject(
	root *wire.CARoot, pub crypto.PublicKey, s tlsutil.Subject, domain string, lifetime time.Duration,
) ([]byte, error) {
	caPEM, err := a.useKeyPair(root.ID)
	if err != nil {
		return nil, err
	}
	return issueForSubject(root, caPEM, pub, s, domain, lifetime)
}

// issueForSubject is IssueForSubject with the private key in caPEM.
func issueForSubject(root *wire.CARoot, caPEM []byte, pub crypto.PublicKey, s tlsutil.Subject, domain string, lifetime time.Duration) ([]byte, error) {
	cert, err := tlsutil.IssueForSubject(&tlsutil.Pair{Cert: caPEM, Key: caPEM}, pub, s, TrustDomain(ClusterID(root)), domain, lifetime)
	if err != nil {
		return nil, err
	}
	return withChain(cert, caPEM, root)
}

// Describe returns an issued certificate in the format of the RPC methods that sign. s is
// the service or the agent that it was issued to.
func Describe(cert []byte, s tlsutil.Subject) (*wire.IssuedCert, error) {
	certs, err := tlsutil.ParseCertificates(cert)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	leaf := certs[0]
	out := &wire.IssuedCert{
		SerialNumber: colonHex(leaf.SerialNumber.Bytes()), CertPEM: string(cert),
		ValidAfter: leaf.NotBefore.UTC(), ValidBefore: leaf.NotAfter.UTC(),
	}
	uri := ""
	if len(leaf.URIs) == 1 {
		uri = leaf.URIs[0].String()
	}
	if s.Service != "" {
		out.Service, out.ServiceURI = s.Service, uri
	} else {
		out.Agent, out.AgentURI = s.Node, uri
	}
	return out, nil
}

// uri returns the SPIFFE ID of the agent. Unlike a DNS name, the ID can hold any node name.
func (m Member) uri(clusterID string) *url.URL {
	prefix := "/agent/" + m.Role.String() + "/dc/" + m.Datacenter + "/id/"
	return &url.URL{Scheme: "spiffe", Host: TrustDomain(clusterID), Path: prefix + m.Node, RawPath: prefix + url.PathEscape(m.Node)}
}

// IssuedName returns the node name in the verified certificate of an agent with this role, or ""
// if Issue did not make the certificate.
func IssuedName(cert *x509.Certificate, role tlsutil.Role, dc, domain string) string {
	for _, u := range cert.URIs {
		id, ok := strings.CutPrefix(u.EscapedPath(), "/agent/"+role.String()+"/dc/"+dc+"/id/")
		if name, err := url.PathUnescape(id); u.Scheme == "spiffe" && ok && err == nil {
			return name
		}
	}
	// With an imported CA, earlier builds issued certificates without a SPIFFE ID. Their node name is only in a DNS name.
	if len(cert.URIs) == 0 && tlsutil.IssuedOnJoining(cert) {
		return nameInDNS(cert, role, dc, domain)
	}
	return ""
}

// NodeName is like IssuedName, but it also knows certificates that were made by hand.
func NodeName(cert *x509.Certificate, role tlsutil.Role, dc, domain string) string {
	return cmp.Or(IssuedName(cert, role, dc, domain), nameInDNS(cert, role, dc, domain))
}

// NameToKeep returns the node name for the certificate that a server issues to itself in place of old. That is the name by which a
// revocation knows old, even if the server has been renamed to currentName since. The result is currentName if the two names differ
// only in case, or if old has no node name. Both happen with certificates that an earlier build has issued.
func NameToKeep(old *x509.Certificate, currentName, dc, domain string) string {
	if name := NodeName(old, tlsutil.RoleServer, dc, domain); name != "" && !wire.SameName(name, currentName) {
		return name
	}
	return currentName
}

// nameInDNS returns the node name that is a part of a DNS name, or "".
func nameInDNS(cert *x509.Certificate, role tlsutil.Role, dc, domain string) string {
	suffix := "." + role.String() + "." + dc + "." + domain
	for _, name := range cert.DNSNames {
		if node, ok := strings.CutSuffix(strings.ToLower(name), strings.ToLower(suffix)); ok {
			return node
		}
	}
	return ""
}
