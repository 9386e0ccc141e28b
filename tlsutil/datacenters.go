package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// Each datacenter can have a CA of its own. This file makes the servers of one datacenter trust the
// servers of another one, and nobody else with a certificate from there: neither its clients, nor a
// server that claims to be in a third datacenter.

// IsDatacenterName reports whether a datacenter can have this name. It is part of the names in
// certificates.
func IsDatacenterName(name string) bool {
	return name != "" && len(name) <= 63 && !strings.ContainsFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' && r != '_'
	})
}

// TrustDatacenters sets the CAs of the other datacenters, in PEM by name. They replace those of an
// earlier call. A CA counts only for servers of its own datacenter.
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
	c.issuers.mu.Lock()
	defer c.issuers.mu.Unlock()
	c.issuers.datacenters = parsed
	c.storeLocked(c.state.Load())
	return nil
}

// DatacenterCAs returns the fingerprints of the CAs of TrustDatacenters, as in Trust.
func (c *Configurator) DatacenterCAs() (list []string) {
	for _, m := range c.state.Load().datacenters {
		for _, ca := range m.cas {
			list = append(list, caFingerprint(ca))
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// trusting returns a copy of m that also trusts cas.
func (m *material) trusting(cas []*x509.Certificate) *material {
	if len(cas) == 0 {
		return m
	}
	more := *m
	more.cas = slices.Concat(m.cas, cas)
	more.pool = Pool(more.cas...)
	return &more
}

// servers returns the settings for connections to servers of a datacenter.
func (st *state) servers(dc string) *material {
	if m := st.datacenters[strings.ToLower(dc)]; m != nil && !strings.EqualFold(dc, st.cfg.Datacenter) {
		return m
	}
	return st.rpc
}

// IsServerOf reports whether a chain is that of a server of the datacenter dc, and from one of cas,
// which are in PEM.
func (c *Configurator) IsServerOf(chain []*x509.Certificate, dc string, cas []byte) bool {
	st := c.state.Load()
	roots := x509.NewCertPool()
	if len(chain) == 0 || !roots.AppendCertsFromPEM(cas) || c.CheckRevoked(chain) != nil {
		return false
	}
	role, from := roleOf(chain[0].DNSNames, st.cfg.Datacenter, st.cfg.Domain)
	return role == RoleRemoteServer && strings.EqualFold(from, dc) &&
		verifyCerts(chain[0], chain[1:], roots, st.rpc.now(), x509.ExtKeyUsageClientAuth) == nil
}

// mayHave reports whether the CA that verifies a caller's certificate may give it this identity. Our
// own CAs may give any. See AcceptClients and TrustDatacenters for the others.
func (st *state) mayHave(id Identity, cs *tls.ConnectionState) bool {
	verifies := func(m *material) bool {
		return m.pool != nil && m.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") == nil
	}
	switch {
	case st.callers == st.rpc || verifies(st.rpc):
		return true
	case id.Role == RoleClient:
		return verifies(st.clients)
	case id.Role == RoleRemoteServer:
		m := st.datacenters[id.Datacenter]
		return m != nil && verifies(m)
	}
	return false
}
