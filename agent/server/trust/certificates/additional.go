package certificates

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file decides which additional names and addresses (SANs) the certificate of a client agent gets: auto_encrypt.dns_san
// and ip_san, auto_config.dns_sans and ip_sans. With the name of another node or service, the agent could impersonate the
// owner, so such a name is left out. The agent still starts, because only programs that use the name need it.

// refuseRoleNames returns an error if a client agent asks for the name of the servers or the operators of this datacenter.
func (iss *Issuer) refuseRoleNames(r *tlsutil.NamedRequest) error {
	for _, name := range r.DNSNames {
		if authority.IsPrivilegedName(name, iss.cfg.Datacenter, iss.cfg.Domain) {
			return fmt.Errorf("no client agent can have the name %.80q: remove it from auto_encrypt.dns_san or auto_config.dns_sans", name)
		}
	}
	return nil
}

// normalizeName returns a DNS name in lower case and without a final dot.
func normalizeName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// applicant is a client agent that asks for additional names.
type applicant struct {
	node   string
	addr   netip.Addr  // the address of its call; zero if another server has forwarded the call
	rights *acl.Caller // of its token
}

// applicantKey is the key of applicant.addr in a context.
type applicantKey struct{}

func withApplicantAddr(ctx context.Context, addr netip.Addr) context.Context {
	return context.WithValue(ctx, applicantKey{}, addr)
}

func applicantAddr(ctx context.Context) netip.Addr {
	addr, _ := ctx.Value(applicantKey{}).(netip.Addr)
	return addr
}

// sharesMachineWith reports whether the applicant is the gossip member m, or runs on the same machine.
func (a applicant) sharesMachineWith(m *serf.Member) bool {
	sameMachine := a.addr.IsValid() && members.CallsFrom(m, a.addr)
	return sameMachine || wire.SameName(m.Name, a.node)
}

// addNames adds the names and addresses that the applicant may have to m, which describes the certificate to issue. It logs the
// refused ones.
func (iss *Issuer) addNames(m *authority.Member, a applicant, names []string, ips []net.IP) {
	for _, omitted := range iss.nameRules().grant(m, a, names, ips) {
		if iss.logLimit.Allow("additional name", a.node) {
			iss.log.Warn("the certificate of a client agent lacks a name that it has asked for",
				"node", a.node, "name", call.Printable(omitted.Name), "reason", omitted.Reason)
		}
	}
}

// NameRules has the facts about a cluster that decide about additional names.
type NameRules struct {
	Datacenter, Domain, AltDomain string
	members.Lookup
}

func (iss *Issuer) nameRules() NameRules {
	return NameRules{iss.cfg.Datacenter, iss.cfg.Domain, iss.cfg.AltDomain, iss.cfg.Lookup}
}

// OmittedName is a name or an address that a certificate does not get.
type OmittedName struct{ Name, Reason string }

// Omitted returns the names and addresses that servers would not give to the client agent named node. It calls from addr, with a token
// that has these rights.
func (r NameRules) Omitted(node string, addr netip.Addr, rights *acl.Caller, names []string, ips []net.IP) []OmittedName {
	return r.grant(&authority.Member{}, applicant{node, addr, rights}, names, ips)
}

// grant adds the names and addresses that the applicant may have to m, and returns the others.
func (r NameRules) grant(m *authority.Member, a applicant, names []string, ips []net.IP) (omitted []OmittedName) {
	leaveOut := func(name, reason string) { omitted = append(omitted, OmittedName{name, reason}) }
	// Authority.Issue puts these names and 127.0.0.1 into every certificate, so they are skipped here.
	defaultNames := []string{"localhost", r.clientName(), normalizeName(a.node) + "." + r.clientName()}
	for _, name := range names {
		if slices.Contains(defaultNames, normalizeName(name)) {
			continue
		}
		if reason := r.nameConflict(a, name); reason != "" {
			leaveOut(name, reason)
			continue
		}
		m.DNSNames = append(m.DNSNames, normalizeName(name))
	}
	for _, ip := range ips {
		if ip.Equal(net.IPv4(127, 0, 0, 1)) || slices.ContainsFunc(m.IPs, ip.Equal) {
			continue
		}
		addr, _ := netip.AddrFromSlice(ip)
		liveMembers := members.Live(r.MembersAt(addr.Unmap()))
		ownerIndex := slices.IndexFunc(liveMembers, func(o serf.Member) bool { return !a.sharesMachineWith(&o) })
		if ownerIndex >= 0 && !ip.IsLoopback() {
			leaveOut(ip.String(), "it is the address of the live member "+liveMembers[ownerIndex].Name)
			continue
		}
		m.IPs = append(m.IPs, ip)
	}
	return omitted
}

// KeepNames copies the additional names of certPEM, a client agent's certificate from auto_encrypt, to m, which describes the agent's
// new certificate. Programs may verify the agent's HTTPS API by these names. The caller has identified peer as m.Node. KeepNames ignores
// a certificate that the servers would not accept from that node. As in a renewal, it checks no ACL rights for the names, because that
// was done when they were first issued.
func (iss *Issuer) KeepNames(m *authority.Member, peer rpcserver.Peer, certPEM []byte) {
	chain, err := tlsutil.ParseCertificates(certPEM)
	if err == nil && iss.isCertificateOf(*m, chain) {
		iss.addNames(m, applicant{m.Node, peer.IP(), acl.Unrestricted()}, chain[0].DNSNames, chain[0].IPAddresses)
	}
}

// isCertificateOf reports whether m is a client agent, and the servers would accept chain as its certificate.
func (iss *Issuer) isCertificateOf(m authority.Member, chain []*x509.Certificate) bool {
	isValid := m.Role == tlsutil.RoleClient && iss.cfg.TLS.IdentifyCaller(chain).Role == tlsutil.RoleClient
	return isValid && wire.SameName(authority.IssuedName(chain[0], m.Role, m.Datacenter, m.Domain), m.Node)
}

// nameConflict returns why the applicant cannot have a DNS name, or "" if it can. A name that the cluster's DNS resolves to a
// service, a prepared query or another node needs the right to write that object. A name that may mean a live member on another
// machine is refused.
func (r NameRules) nameConflict(a applicant, name string) string {
	if strings.Contains(name, "*") {
		return "a wildcard is also valid for the names of other agents"
	}
	if !tlsutil.IsDNSName(strings.TrimSuffix(name, ".")) {
		return "it is not a DNS name"
	}
	name = normalizeName(name)
	host, _, _ := strings.Cut(name, ".")
	nodes := []string{name, host} // the node names that name may stand for, such as "web1.example.com" and "web1"
	if subdomain, ok := r.cutDomain(name); ok {
		labels := strings.Split(subdomain, ".")
		if isRoleName(labels) {
			return "names of this form grant a role in the cluster"
		}
		resource, object, dc := objectOfDNSName(labels)
		switch {
		case resource == 0: // the cluster's DNS finds no object under this name
		case dc != "" && dc != r.Datacenter:
			return "it is a name in another datacenter"
		case resource == acl.Node && wire.SameName(object, a.node):
			return ""
		case !a.rights.May(resource, object, acl.Write):
			return fmt.Sprintf("the agent's token lacks %s:write on %q", resource, object)
		case resource == acl.Node:
			nodes = []string{object}
		default:
			return ""
		}
	}
	for _, node := range nodes {
		if m := liveMember(r, node); m != nil && !a.sharesMachineWith(m) {
			return "it is the name of the live member " + m.Name
		}
	}
	return ""
}

// cutDomain returns the part of a name before the cluster's domain. If both Domain and AltDomain match, the longer domain is cut off.
func (r NameRules) cutDomain(name string) (subdomain string, found bool) {
	for _, domain := range []string{r.Domain, r.AltDomain} {
		prefix, matches := strings.CutSuffix(name, "."+normalizeName(domain))
		isLongestDomain := !found || len(prefix) < len(subdomain)
		if matches && isLongestDomain {
			subdomain, found = prefix, true
		}
	}
	return subdomain, found
}

// isRoleName reports whether a name has the form [<node>.]<role>.<datacenter>.<domain>, for any datacenter. labels are those before the
// domain. Longer names that begin with "server" match, too, because servers of Consul have such names.
func isRoleName(labels []string) bool {
	if len(labels) < 2 {
		return false
	}
	return labels[0] == "server" || slices.Contains([]string{"server", "client", "cli"}, labels[len(labels)-2])
}

// objectOfDNSName returns the node, service or prepared query that the cluster's DNS finds under a name, and the datacenter if the
// name has one. labels are those before the domain. For example, the labels of "v2.web.service.dc1" give acl.Service, "web" and
// "dc1". resource is 0 if the name is not that of such an object.
func objectOfDNSName(labels []string) (resource acl.Resource, object, dc string) {
	for i := len(labels) - 1; i > 0; i-- {
		if rest := labels[i+1:]; len(rest) > 0 {
			dc = rest[0] // the datacenter follows the kind of object, as <dc> or as <dc>.dc
		}
		switch labels[i] {
		case "node":
			return acl.Node, strings.Join(labels[:i], "."), dc
		case "query":
			return acl.Query, strings.Join(labels[:i], "."), dc
		case "service", "connect", "virtual", "ingress":
			return acl.Service, labels[i-1], dc // any earlier labels are tags
		}
	}
	return 0, "", ""
}
