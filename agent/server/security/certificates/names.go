package certificates

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"unicode"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// checkNames returns an error if the request of a client agent has additional names or
// addresses that belong to others.
func (iss *Issuer) checkNames(live []serf.Member, peer rpc.Peer, r *tlsutil.NamedRequest) error {
	for _, name := range iss.additionalNames(r) {
		if !tlsutil.IsDNSName(name) || strings.HasSuffix("."+name, "."+strings.ToLower(iss.cfg.Domain)) {
			return fmt.Errorf("no client agent can have the name %.80q: remove it from auto_encrypt.dns_san or auto_config.dns_sans", name)
		}
		host, _, _ := strings.Cut(name, ".")
		for _, node := range []string{name, host} {
			if m := members.Named(live, node); m != nil && !wire.SameName(m.Name, r.Node) {
				return fmt.Errorf("the name %q belongs to the live member %s: remove it from auto_encrypt.dns_san or auto_config.dns_sans", name, m.Name)
			}
		}
	}
	for _, ip := range withoutLoopback(r.IPs) {
		i := slices.IndexFunc(live, func(m serf.Member) bool { return m.Addr.Equal(ip) })
		if i >= 0 && !ip.IsLoopback() && !members.CallsFrom(&live[i], peer.IP()) {
			return fmt.Errorf("the address %s belongs to the live member %s: remove it from auto_encrypt.ip_san or auto_config.ip_sans", ip, live[i].Name)
		}
	}
	return nil
}

// clientName returns the name that makes a certificate that of a client agent.
func (iss *Issuer) clientName() string {
	return "client." + iss.cfg.Datacenter + "." + strings.ToLower(iss.cfg.Domain)
}

// additionalNames returns the DNS names in a request that not every client agent has.
func (iss *Issuer) additionalNames(r *tlsutil.NamedRequest) (names []string) {
	for _, name := range r.DNSNames {
		if name = strings.ToLower(name); name != "localhost" && name != iss.clientName() {
			names = append(names, name)
		}
	}
	return names
}

// withoutLoopback returns the addresses that not every client agent has. The IPv6 loopback
// address stays, because IssueCertificate adds only the one of IPv4.
func withoutLoopback(ips []net.IP) (out []net.IP) {
	for _, ip := range ips {
		if ip.To4() == nil || !ip.IsLoopback() {
			out = append(out, ip)
		}
	}
	return out
}

// HasName reports whether the certificate of a peer is that of the client agent node.
func (iss *Issuer) HasName(peer rpc.Peer, node string) bool {
	want := node + "." + iss.clientName()
	return slices.ContainsFunc(peer.Identity.Names, func(name string) bool { return strings.EqualFold(name, want) })
}

const maxNodeName = 128

var errNodeName = fmt.Errorf("a node name must have 1 to %d printable characters, without spaces and slashes", maxNodeName)

// CheckMemberName returns an error if no agent can have this name.
func CheckMemberName(name string) error {
	if name == "" || len(name) > maxNodeName || strings.Trim(name, ".") == "" ||
		strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar || r == ' ' || r == '/' }) {
		return errNodeName
	}
	return nil
}
