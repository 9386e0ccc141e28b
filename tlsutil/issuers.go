package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"sync"
)

// issuers are the CAs of AcceptClients and TrustDatacenters.
type issuers struct {
	mu          sync.Mutex // guards the fields below, and is held while the state is replaced
	cas         []*x509.Certificate
	datacenters map[string][]*x509.Certificate // by name in lower case
}

// AcceptClients makes this server also accept client agents whose certificate is from one
// of cas, in PEM. The CAs replace those of an earlier call. This is for auto_encrypt, where
// everybody who reaches the server gets such a certificate, and for auto_config. It therefore
// gives no role other than RoleClient, and does not count for the HTTPS API or for connections
// to servers.
func (c *Configurator) AcceptClients(cas []byte) error {
	var certs []*x509.Certificate
	if len(cas) > 0 {
		var err error
		if certs, err = ParseCertificates(cas); err != nil {
			return err
		}
	}
	c.issuers.mu.Lock()
	defer c.issuers.mu.Unlock()
	c.issuers.cas = certs
	c.storeLocked(c.state.Load())
	return nil
}

// AcceptsClients reports whether this server accepts client agents with a certificate from a CA,
// because of AcceptClients or of its own settings. ca is the certificate of the CA in PEM.
func (c *Configurator) AcceptsClients(ca []byte) bool {
	certs, err := ParseCertificates(ca)
	return err == nil && slices.ContainsFunc(c.state.Load().clients.cas, certs[0].Equal)
}

// store replaces the settings, and keeps the CAs of AcceptClients and TrustDatacenters.
func (c *Configurator) store(st *state) {
	c.issuers.mu.Lock()
	defer c.issuers.mu.Unlock()
	c.storeLocked(st)
}

func (c *Configurator) storeLocked(st *state) {
	next := *st
	next.trust(c.issuers.cas, c.issuers.datacenters)
	c.state.Store(&next)
}

// trust sets the fields of st that depend on the CAs of AcceptClients and TrustDatacenters.
func (st *state) trust(clients []*x509.Certificate, datacenters map[string][]*x509.Certificate) {
	st.clients = st.rpc.trusting(clients)
	st.callers, st.datacenters = st.clients, map[string]*material{}
	for dc, cas := range datacenters {
		st.callers, st.datacenters[dc] = st.callers.trusting(cas), st.rpc.trusting(cas)
	}
	st.inRPC = st.callers.incoming()
	if st.inRPC != nil && !st.rpc.settings.VerifyIncoming {
		// Ask for a certificate, but do not require one. Identify verifies it.
		st.inRPC.ClientAuth = tls.RequestClientCert
	}
}
