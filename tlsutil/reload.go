package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file replaces the settings of a Configurator while it is in use: Prepare loads and checks the new settings,
// Apply swaps them in, and Undo swaps them back.

// Update replaces the settings. It loads and checks the new ones first. If there is an
// error, the old settings stay in use.
func (c *Configurator) Update(cfg Config) error {
	r, err := c.Prepare(cfg)
	if err != nil {
		return err
	}
	return r.Apply()
}

// UpdateRenewed is like Update, after the certificate for RPC has been renewed. If the files of the certificate for HTTPS have
// become unusable, HTTPS keeps its loaded certificate. Otherwise that fault would let the certificate for RPC expire.
func (c *Configurator) UpdateRenewed(cfg Config) error {
	err := c.Update(cfg)
	loaded := c.state.Load().https.cert
	if err == nil || loaded == nil {
		return err
	}
	// Try again, with the loaded certificate for HTTPS in place of its files.
	key, keyErr := x509.MarshalPKCS8PrivateKey(loaded.PrivateKey)
	cfg.HTTPS.CertPEM, cfg.HTTPS.KeyPEM = nil, encode("PRIVATE KEY", key)
	for _, der := range loaded.Certificate {
		cfg.HTTPS.CertPEM = append(cfg.HTTPS.CertPEM, encode("CERTIFICATE", der)...)
	}
	if keyErr != nil {
		return err
	}
	if retryErr := c.Update(cfg); retryErr != nil {
		return err
	}
	c.log.Warn("HTTPS keeps its current certificate: correct its files, and reload the agent", "error", err)
	return nil
}

// Replacement has settings that are loaded and checked, but not in use yet. A reload
// prepares them, and applies them when all other parts of the agent can change too.
type Replacement struct {
	c         *Configurator
	old, next *state
}

// Prepare loads and checks all files that cfg names, as New does. Nothing changes until Apply is called. Prepare also
// returns an error if the new settings would break a protocol whose connections work now.
func (c *Configurator) Prepare(cfg Config) (*Replacement, error) {
	old := c.state.Load()
	next, err := newState(cfg, old)
	if err != nil {
		return nil, err
	}
	if err := next.checkNewDefects(old); err != nil {
		return nil, err
	}
	return &Replacement{c, old, next}, nil
}

// checkNewDefects returns an error with the defects of st that break a protocol which works with oldState. A protocol that is
// already broken is not checked, so that it does not block a reload of other settings.
func (st *state) checkNewDefects(oldState *state) error {
	if len(st.warnings.broken) == 0 {
		return nil
	}
	now := st.cfg.Clock()
	var rpcErrs, httpsErrs stanzaErrors
	if len(oldState.cfg.rpcDefects(oldState.rpc, now).breaking) == 0 {
		rpcErrs = st.cfg.rpcDefects(st.rpc, now).breaking
	}
	if len(oldState.cfg.httpsDefects(oldState.https, now).breaking) == 0 {
		httpsErrs = st.cfg.httpsDefects(st.https, now).breaking
	}
	return errors.Join(rpcErrs.merge(httpsErrs)...)
}

// Trial returns a separate Configurator with the new settings, for test connections before Apply.
func (r *Replacement) Trial() *Configurator {
	t := &Configurator{log: hclog.NewNullLogger(), changed: make(chan struct{}, 1)}
	t.isRevoked.Store(r.c.isRevoked.Load())
	r.c.extraCAs.mu.Lock()
	t.extraCAs.clients, t.extraCAs.datacenters = r.c.extraCAs.clients, r.c.extraCAs.datacenters
	r.c.extraCAs.mu.Unlock()
	t.store(r.next)
	return t
}

// Known reports whether the old CAs verify our new certificate, so that agents which still have the old CAs accept it.
// It returns true if there was no CA before, or if the new settings have no certificate.
func (r *Replacement) Known() bool {
	old, next := r.old.rpc, r.next.rpc
	if old.pool == nil || next.cert == nil {
		return true
	}
	_, err := next.verifiedBy(old.pool, next.now(), x509.ExtKeyUsageAny)
	return err == nil
}

// TurnsForeign reports whether the change makes our certificate for RPC foreign, which means that none of our own CAs has signed
// it. That is often a mistake, and only a test connection to a server can show that the new certificate works. The result is
// false if the current certificate is foreign too, or if the servers have issued the new one (Stanza.Issued).
func (r *Replacement) TurnsForeign() bool {
	return !r.next.cfg.InternalRPC.Issued && r.next.rpc.hasForeignCert() && !r.old.rpc.hasForeignCert()
}

// ChangesCA reports whether the change replaces both the certificate and the CAs for RPC, and the new certificate fits the new CAs.
func (r *Replacement) ChangesCA() bool {
	old, next := r.old.rpc, r.next.rpc
	if old.cert == nil || old.pool == nil || next.cert == nil || next.pool == nil {
		return false
	}
	return old.settings.certificate != next.settings.certificate && !old.pool.Equal(next.pool) && !next.hasForeignCert()
}

// Early reports whether the new certificate for RPC is not valid yet, so that Trial presents the old one.
func (r *Replacement) Early() bool { return r.next.rpc.previous != nil }

// Warnings returns what Check finds in the new settings.
func (r *Replacement) Warnings() []string {
	return append(r.next.warnings.withoutExpiry(), r.next.warnings.expiry...)
}

// RPC returns the new settings for internal RPC.
func (r *Replacement) RPC() Settings { return r.next.rpc.settings }

// HTTPS returns the new settings for the HTTPS API.
func (r *Replacement) HTTPS() Settings { return r.next.https.settings }

// Apply replaces the settings of the Configurator. It never returns an error.
func (r *Replacement) Apply() error { return r.c.use(r.next) }

// Undo restores the settings that Apply has replaced. It never returns an error.
func (r *Replacement) Undo() error { return r.c.use(r.old) }

func (c *Configurator) use(st *state) error {
	c.store(st)
	c.logMaterial(st)
	c.wakeWatcher()
	return nil
}

// The rest of this file handles a renewed certificate that is not valid yet, because the CA's clock is ahead. The tool that renews
// the certificate reloads the agent only once, so that reload must succeed. Handshakes use the previous certificate
// until the new one becomes valid, provided that the previous one does not expire earlier.

// validFrom returns the time from which our certificate and its intermediates are valid.
func (m *material) validFrom() (start time.Time) {
	for _, cert := range m.chain.certs {
		if cert.NotBefore.After(start) {
			start = cert.NotBefore
		}
	}
	return start
}

// keepPreviousUntilValid sets m.previous to the certificate that is presented now, if m's certificate is not valid yet.
// Both m and the material that it replaces may be nil.
func (m *material) keepPreviousUntilValid(replaced *material, now time.Time) {
	if m == nil || replaced == nil || m.cert == nil || !now.Before(m.validFrom()) {
		return
	}
	cert := replaced.presentedAt(now)
	bridgesGap := cert != nil && validAt(cert.Leaf, now) == nil && !cert.Leaf.NotAfter.Before(m.validFrom())
	if bridgesGap {
		m.previous = cert
	}
}

// presentedAt returns the certificate for a handshake at the time now, or nil if there is none.
func (m *material) presentedAt(now time.Time) *tls.Certificate {
	if m.previous != nil && now.Before(m.validFrom()) {
		return m.previous
	}
	return m.cert
}

// serverCertificate is for tls.Config.GetCertificate. m must have a certificate.
func (m *material) serverCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return m.presentedAt(m.now()), nil
}

// clientCertificate is for tls.Config.GetClientCertificate.
func (m *material) clientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return clientCertGetter(m.presentedAt(m.now()))(request)
}
