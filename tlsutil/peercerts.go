package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"sync"
	"time"
)

// This file records the certificates that peers present, so that the agent can warn before they expire.

// Limits on the recorded certificates of peers. At maxPeerCerts, a new certificate evicts the least recently seen one
// of a random sample, unless that one was seen within minPeerCertAge.
const (
	maxPeerCerts   = 4096
	minPeerCertAge = day
	peerCertSample = 16
	// keepExpired is how long a peer's certificate is listed after it has expired.
	keepExpired = 30 * day
)

// peerKey identifies the certificate of a peer. A peer may have one certificate for each
// role; a new one replaces the old one.
type peerKey struct {
	addr netip.Addr
	role Role
}

type peerCert struct {
	cert     *x509.Certificate
	lastSeen time.Time
}

// peerCerts are the certificates that peers have presented.
type peerCerts struct {
	mu    sync.Mutex // guards certs
	certs map[peerKey]peerCert
}

// RecordPeer records the certificate that the peer at addr has presented to internal RPC or
// to the HTTPS API, so that Expiries lists it. The caller must have verified the
// certificate.
func (c *Configurator) RecordPeer(addr netip.Addr, cs *tls.ConnectionState) {
	if cs == nil || len(cs.PeerCertificates) == 0 || !addr.IsValid() {
		return
	}
	cfg, now := c.state.Load().cfg, c.Now()
	leaf := cs.PeerCertificates[0]
	role, _ := roleOf(leaf.DNSNames, cfg.Datacenter, cfg.Domain)
	k := peerKey{addr, role}
	p := &c.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	_, recorded := p.certs[k]
	needsRoom := !recorded && len(p.certs) >= maxPeerCerts
	if needsRoom && !p.dropOldestLocked(now) {
		return
	}
	if p.certs == nil {
		p.certs = map[peerKey]peerCert{}
	}
	previous := p.certs[k].cert
	p.certs[k] = peerCert{leaf, now}
	// Wake WatchExpiry only for a new certificate that needs a log line. An agent renews a certificate from the servers by
	// itself.
	if isIssued(leaf) || leaf.Equal(previous) {
		return
	}
	if _, reached := cfg.thresholds().stage(leaf.NotAfter.Sub(now)); reached {
		c.wakeWatcher()
	}
}

// dropOldestLocked removes the oldest of a sample of certificates. It returns false if none
// is old enough to remove.
func (p *peerCerts) dropOldestLocked(now time.Time) bool {
	var oldest peerKey
	lastSeen, sampled := now, 0
	for k, c := range p.certs { // Go starts at a random place of the map each time
		if !c.lastSeen.After(lastSeen) {
			oldest, lastSeen = k, c.lastSeen
		}
		sampled++
		if sampled == peerCertSample {
			break
		}
	}
	if now.Sub(lastSeen) < minPeerCertAge {
		return false
	}
	delete(p.certs, oldest)
	return true
}
