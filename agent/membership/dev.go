package membership

import (
	"net"
	"slices"

	"lictor/agent/config"
	"lictor/agent/server/security/authority"
	"lictor/gossip"
	"lictor/tlsutil"
)

// Dev holds the keys and certificates of a -dev agent. They are created at the start and
// exist only in memory.
type Dev struct {
	GossipKey              []byte
	caPEM, certPEM, keyPEM []byte
	CA                     *authority.Authority // issues the certificates of agents that join this one
}

// NewDev creates the keys and certificates.
func NewDev(cfg *config.Config) (*Dev, error) {
	d := &Dev{GossipKey: gossip.NewKey(), CA: authority.New("", cfg.Server.Authority.ClusterID)}
	ips := []net.IP{net.IPv6loopback} // localhost and 127.0.0.1 are in every certificate
	for _, a := range append(slices.Clone(cfg.Network.Client), cfg.Network.AdvertiseLAN) {
		ip := net.IP(a.AsSlice())
		if a.IsValid() && !a.IsUnspecified() && !ip.Equal(net.IPv4(127, 0, 0, 1)) && !slices.ContainsFunc(ips, ip.Equal) {
			ips = append(ips, ip)
		}
	}
	root, err := d.CA.Root()
	if err != nil {
		return nil, err
	}
	if d.caPEM, d.certPEM, d.keyPEM, err = tlsutil.MakeDev(cfg.Node.Datacenter, cfg.Node.Domain, ips); err != nil {
		return nil, err
	}
	d.caPEM = append(d.caPEM, root.RootCert...)
	return d, nil
}

// Apply uses the generated certificates for each protocol that has none in the
// configuration. If it does so for RPC, it also turns verification on: the other end of every
// connection is this agent, or one that has joined it with a token.
func (d *Dev) Apply(tc *tlsutil.Config) {
	fill := func(s *tlsutil.Stanza) {
		if s.CAFile == "" && s.CAPath == "" && s.CertFile == "" && s.KeyFile == "" {
			s.CAPEM, s.CertPEM, s.KeyPEM = d.caPEM, d.certPEM, d.keyPEM
		}
	}
	fill(&tc.InternalRPC)
	fill(&tc.HTTPS)
	if tc.InternalRPC.CertPEM != nil {
		tc.InternalRPC.VerifyIncoming = true
		tc.InternalRPC.VerifyOutgoing = true
		tc.InternalRPC.VerifyServerHostname = true
	}
}
