package trust

import (
	"net"
	"net/netip"
	"slices"

	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/tlsutil"
)

// Dev holds the keys and certificates of a -dev agent. They are created at the start and
// exist only in memory.
type Dev struct {
	GossipKey              []byte
	caPEM, certPEM, keyPEM []byte
	CA                     *authority.Authority // issues the certificates of agents that join the -dev agent
}

// NewDev creates the keys and certificates. addrs are the addresses at which the agent is reached.
func NewDev(datacenter, domain string, addrs []netip.Addr, ca authority.Options) (*Dev, error) {
	d := &Dev{GossipKey: gossip.NewKey(), CA: authority.NewWith("", ca)}
	ips := []net.IP{net.IPv6loopback} // localhost and 127.0.0.1 are in every certificate
	for _, a := range addrs {
		ip := net.IP(a.AsSlice())
		if a.IsValid() && !a.IsUnspecified() && !ip.Equal(net.IPv4(127, 0, 0, 1)) && !slices.ContainsFunc(ips, ip.Equal) {
			ips = append(ips, ip)
		}
	}
	root, err := d.CA.First(authority.Trial{Kinds: authority.ForServices, Datacenter: datacenter, Domain: domain})
	if err != nil {
		return nil, err
	}
	if d.caPEM, d.certPEM, d.keyPEM, err = tlsutil.MakeDev(datacenter, domain, ips); err != nil {
		return nil, err
	}
	d.caPEM = append(d.caPEM, root.RootCert...)
	return d, nil
}

// ApplyHTTPS uses the generated certificates for HTTPS, unless the configuration names files.
func (d *Dev) ApplyHTTPS(tc *tlsutil.Config) { d.fill(&tc.HTTPS) }

// ApplyRPC uses the generated certificates for RPC, unless the configuration names files. If it does so, it also turns
// verification on. That locks no peer out: the other end of every connection is this agent, or one that has joined it with a token.
func (d *Dev) ApplyRPC(tc *tlsutil.Config) {
	d.fill(&tc.InternalRPC)
	if tc.InternalRPC.CertPEM != nil {
		tc.InternalRPC.VerifyIncoming = true
		tc.InternalRPC.VerifyOutgoing = true
		tc.InternalRPC.VerifyServerHostname = true
	}
}

func (d *Dev) fill(s *tlsutil.Stanza) {
	if s.CAFile == "" && s.CAPath == "" && s.CertFile == "" && s.KeyFile == "" {
		s.CAPEM, s.CertPEM, s.KeyPEM = d.caPEM, d.certPEM, d.keyPEM
	}
}
