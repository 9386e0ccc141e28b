package tlsutil

import (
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

// withCAs returns a copy of m that also trusts cas. If cas is empty, it returns m itself.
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

// IsServerOf reports whether chain belongs to a server of dc, which is another datacenter, and is signed by one of cas, in PEM. A
// wildcard name is not enough, because client agents may have the same wildcard.
func (c *Configurator) IsServerOf(chain []*x509.Certificate, dc string, cas []byte) bool {
	st := c.state.Load()
	roots, _, err := parseCAs(cas)
	if err != nil || strings.EqualFold(dc, st.cfg.Datacenter) {
		return false
	}
	return c.verifier(st).check(claim{as: asRemoteServer, chain: chain, cas: roots, datacenter: dc}) == nil
}
