package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// This file records the certificates that peers present, so that the agent can warn before they expire.

// Limits on the recorded certificates of peers. At maxPeerCerts, a new certificate must evict one from a random sample:
//  1. the least recently seen certificate, if it was not seen for minPeerCertAge;
//  2. otherwise a certificate whose expiry is less urgent than that of the new one.
//
// If there is neither, the new certificate is not recorded. So a server with more peers still warns of the certificates that
// expire first.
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
	presented []*x509.Certificate // the peer's certificate, and its possible issuers
	end       ending
	lastSeen  time.Time
}

// peerCerts are the certificates that peers have presented.
type peerCerts struct {
	mu    sync.Mutex // guards certs
	certs map[peerKey]peerCert
}

// RecordPeer records the certificate that the peer at addr has presented to internal RPC or
// to the HTTPS API, so that Expiries lists it. The caller must have verified the
// certificate.
//
// A certificate that the servers have issued to an agent is not recorded. That agent renews it and reports a failure itself, and this
// agent cannot tell whether a peer that stays away still uses it.
func (c *Configurator) RecordPeer(addr netip.Addr, cs *tls.ConnectionState) {
	if cs == nil || len(cs.PeerCertificates) == 0 || !addr.IsValid() {
		return
	}
	st, now := c.state.Load(), c.Now()
	cfg, leaf := st.cfg, cs.PeerCertificates[0]
	role, _ := roleOf(leaf.DNSNames, cfg.Datacenter, cfg.Domain)
	k := peerKey{addr, role}
	if isClusterIssued(leaf) {
		c.peers.forget(k) // it may replace a hand-made certificate
		return
	}
	seen := peerCert{presented: append([]*x509.Certificate{leaf}, possibleIssuers(leaf, cs.PeerCertificates[1:])...), lastSeen: now}
	seen.end = st.endingOfPeer(seen.presented)
	// A stage is the last warning threshold that a certificate has reached, such as 7 days. A longer stage is less urgent.
	stageOf := func(cert peerCert) time.Duration { return cfg.thresholds().stageOfPeer(cert, now) }
	stage := stageOf(seen)
	isLessUrgent := func(other peerCert) bool { return stage != noStage && stageOf(other) > stage }
	p := &c.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	_, recorded := p.certs[k]
	isFull := !recorded && len(p.certs) >= maxPeerCerts
	if isFull {
		evicted := p.dropOldestLocked(now) || p.dropOneLocked(isLessUrgent)
		if !evicted {
			return
		}
	}
	if p.certs == nil {
		p.certs = map[peerKey]peerCert{}
	}
	previous := p.certs[k].end.cert
	p.certs[k] = seen
	needsLogLine := stage != noStage && !seen.end.cert.Equal(previous)
	if needsLogLine {
		c.wakeWatcher()
	}
}

// endingOfPeer returns the link with which this agent stops accepting the certificates that a peer has presented.
func (st *state) endingOfPeer(presented []*x509.Certificate) ending {
	return longestChain(presented[0], presented[1:], slices.Concat(st.callers.cas, st.https.cas), seemsToHaveSigned).ending()
}

// update sets the ending of a recorded certificate, or forgets the certificate. It does nothing if the peer has presented another one.
func (p *peerCerts) update(k peerKey, old peerCert, end ending, forget bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch current, ok := p.certs[k]; {
	case !ok || current.presented[0] != old.presented[0]:
	case forget:
		delete(p.certs, k)
	default:
		current.end = end
		p.certs[k] = current
	}
}

func (p *peerCerts) forget(k peerKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.certs, k)
}

// noStage stands for a certificate that needs no warning. It is longer than the remaining time of every stage.
const noStage = time.Duration(math.MaxInt64)

// stageOfPeer returns the last warning threshold that a certificate has reached. It returns noStage if the certificate has
// reached none.
func (t Thresholds) stageOfPeer(p peerCert, now time.Time) time.Duration {
	if stage, reached := t.stage(p.end.notAfter().Sub(now)); reached {
		return stage
	}
	return noStage
}

// dropOneLocked removes a certificate that matches. It returns false if a random sample has none.
func (p *peerCerts) dropOneLocked(matches func(peerCert) bool) bool {
	sampled := 0
	for k, c := range p.certs {
		if matches(c) {
			delete(p.certs, k)
			return true
		}
		sampled++
		if sampled == peerCertSample {
			break
		}
	}
	return false
}

// dropOldestLocked removes the least recently seen of a sample of certificates. It returns false if
// all of them were seen within minPeerCertAge.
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
