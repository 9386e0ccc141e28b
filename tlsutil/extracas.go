package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"sync"
)

// extraCAs are the CAs that a server trusts in addition to those of its configuration, each for one kind of peer only.
// They survive a reload.
type extraCAs struct {
	mu          sync.Mutex                     // guards the fields below, and is held while the state is replaced
	clients     []*x509.Certificate            // see AcceptClients
	datacenters map[string][]*x509.Certificate // see TrustDatacenters; by name in lower case
}

// AcceptClients makes this server also accept client agents whose certificate is from one of cas, in PEM. The CAs
// replace those of an earlier call. This is for auto_encrypt and auto_config. With auto_encrypt, anyone who can reach a
// server gets such a certificate. So these CAs give no role other than RoleClient, and are not trusted for the HTTPS
// API or for connections to servers.
func (c *Configurator) AcceptClients(cas []byte) error {
	var certs []*x509.Certificate
	if len(cas) > 0 {
		var err error
		certs, err = ParseCertificates(cas)
		if err != nil {
			return err
		}
	}
	c.extraCAs.mu.Lock()
	defer c.extraCAs.mu.Unlock()
	c.extraCAs.clients = certs
	c.storeLocked(c.state.Load())
	return nil
}

// AcceptsClients reports whether this server accepts client agents with a certificate from a CA,
// because of AcceptClients or of its own settings. ca is the certificate of the CA in PEM.
func (c *Configurator) AcceptsClients(ca []byte) bool {
	certs, err := ParseCertificates(ca)
	return err == nil && slices.ContainsFunc(c.state.Load().clients.cas, certs[0].Equal)
}

// ClientCAs returns the CAs of AcceptClients that this server does not trust otherwise, as Trust identifies them.
func (c *Configurator) ClientCAs() (list []string) {
	st := c.state.Load()
	for _, ca := range st.clients.cas {
		if !slices.ContainsFunc(st.rpc.cas, ca.Equal) {
			list = append(list, publicKeyID(ca))
		}
	}
	return list
}

// store replaces the settings, and keeps the CAs of AcceptClients and TrustDatacenters.
func (c *Configurator) store(st *state) {
	c.extraCAs.mu.Lock()
	defer c.extraCAs.mu.Unlock()
	c.storeLocked(st)
}

// storeLocked is like store. The caller must hold c.extraCAs.mu.
func (c *Configurator) storeLocked(st *state) {
	next := *st
	next.addExtraCAs(c.extraCAs.clients, c.extraCAs.datacenters)
	c.state.Store(&next)
}

// addExtraCAs sets the fields of st that depend on the CAs of AcceptClients and TrustDatacenters.
func (st *state) addExtraCAs(clients []*x509.Certificate, datacenters map[string][]*x509.Certificate) {
	st.clients = st.rpc.withCAs(clients)
	st.callers, st.datacenters = st.clients, map[string]*material{}
	for dc, cas := range datacenters {
		st.callers = st.callers.withCAs(cas)
		st.datacenters[dc] = st.rpc.withCAs(cas)
	}
	st.incomingRPC = st.callers.incoming()
	if st.incomingRPC != nil && !st.rpc.settings.VerifyIncoming {
		// Ask for a certificate, but do not require one. Identify verifies it.
		st.incomingRPC.ClientAuth = tls.RequestClientCert
	}
}

// Each datacenter can have its own CA. TrustDatacenters lets the servers of one datacenter trust the servers of another. The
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
