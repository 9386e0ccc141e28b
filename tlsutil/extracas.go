package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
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
