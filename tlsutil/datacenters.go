package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// Each datacenter can have its own CA. This file lets the servers of one datacenter trust the servers of another. The
// other datacenter's CA is trusted for nothing else: neither for its clients, nor for a server that claims to be in a
// third datacenter.

// IsDatacenterName reports whether name is valid for a datacenter. The name becomes part of the DNS names in
// certificates.
func IsDatacenterName(name string) bool {
	return name != "" && len(name) <= 63 && !strings.ContainsFunc(name, func(r rune) bool {
		isLetter := 'a' <= r && r <= 'z'
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit && r != '-' && r != '_'
	})
}

// TrustDatacenters sets the CAs of the other datacenters, in PEM by name. They replace those of an earlier call. A CA is
// trusted only for servers of its own datacenter.
func (c *Configurator) TrustDatacenters(cas map[string]string) error {
	parsed := map[string][]*x509.Certificate{}
	for dc, text := range cas {
		if text == "" {
			continue
		}
		certs, err := ParseCertificates([]byte(text))
		if err != nil {
			return err
		}
		parsed[strings.ToLower(dc)] = certs
	}
	c.extraCAs.mu.Lock()
	defer c.extraCAs.mu.Unlock()
	c.extraCAs.datacenters = parsed
	c.storeLocked(c.state.Load())
	return nil
}

// DatacenterCAs returns the fingerprints, as in Trust, of the CAs that verify the servers of the datacenters in TrustDatacenters.
// If there is such a datacenter, the list includes our own CAs.
func (c *Configurator) DatacenterCAs() (list []string) {
	for _, m := range c.state.Load().datacenters {
		for _, ca := range m.cas {
			list = append(list, publicKeyID(ca))
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// withCAs returns a copy of m that also trusts cas. If cas is empty, it returns m itself, so callers can compare the pointers to
// find out whether there are extra CAs.
func (m *material) withCAs(cas []*x509.Certificate) *material {
	if len(cas) == 0 {
		return m
	}
	extended := *m
	extended.cas = slices.Concat(m.cas, cas)
	extended.pool = Pool(extended.cas...)
	return &extended
}

// forServersOf returns the settings for connections to servers of a datacenter. For our own datacenter, and for one that
// TrustDatacenters has not named, these are the ordinary settings for RPC.
func (st *state) forServersOf(dc string) *material {
	if m := st.datacenters[strings.ToLower(dc)]; m != nil && !strings.EqualFold(dc, st.cfg.Datacenter) {
		return m
	}
	return st.rpc
}

// IsServerOf reports whether chain belongs to a server of the datacenter dc, and is signed by one of cas, in PEM. A
// wildcard name is not enough, because client agents may have the same wildcard.
func (c *Configurator) IsServerOf(chain []*x509.Certificate, dc string, cas []byte) bool {
	st := c.state.Load()
	roots := x509.NewCertPool()
	if len(chain) == 0 || !roots.AppendCertsFromPEM(cas) || c.CheckRevoked(chain) != nil {
		return false
	}
	return identityOf(chain[0], st.cfg.Datacenter, st.cfg.Domain).withoutExtraRoles().IsServerOf(dc) &&
		verifyCerts(chain[0], chain[1:], roots, st.rpc.now(), x509.ExtKeyUsageClientAuth) == nil
}

// issuerMayGrant reports whether the CA that verifies the peer's certificate is trusted for the identity id:
//   - Our own CAs (st.rpc) are trusted for every identity.
//   - The CAs of AcceptClients (in st.clients) are trusted only for client agents.
//   - The CAs of TrustDatacenters (in st.datacenters) are trusted only for the servers of their own datacenter.
//
// The caller must have verified the certificate with st.callers, which has the CAs of all three kinds.
func (st *state) issuerMayGrant(id Identity, cs *tls.ConnectionState) bool {
	verifies := func(m *material) bool {
		return m.pool != nil && m.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") == nil
	}
	onlyOurCAs := st.callers == st.rpc
	switch {
	case onlyOurCAs || verifies(st.rpc):
		return true
	case id.Role == RoleClient:
		return verifies(st.clients)
	case id.Role == RoleRemoteServer:
		m := st.datacenters[id.Datacenter]
		return m != nil && verifies(m)
	}
	return false
}
