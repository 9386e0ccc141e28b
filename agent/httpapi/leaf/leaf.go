// Package leaf keeps the certificates of the services on this machine. Programs get them from the HTTP API, each with its private
// key, and use them for mutual TLS with each other.
//
// This agent makes the private keys and keeps them in memory only. A server signs the certificates. After half of a certificate's
// lifetime, the next request or a running blocking query renews it.
package leaf

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"lictor/internal/sleep"
	"lictor/rpc/flight"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// maxCerts is how many certificates are kept. Each requested service name gets one. Beyond the limit, the least recently used certificate is
// evicted.
const maxCerts = 1024

// retryPause is how long a certificate that could not be renewed is used before the next
// attempt.
const retryPause = time.Minute

// Cert is the certificate of a service. It is immutable.
type Cert struct {
	wire.IssuedCert
	key *[]byte // behind a pointer, so that fmt does not print it
}

// PrivateKey returns the private key in PEM.
func (c *Cert) PrivateKey() string { return string(*c.key) }

// Config configures Certs.
type Config struct {
	Datacenter string
	// RPC calls a method of a server.
	RPC func(ctx context.Context, method string, args, reply any) error
}

// Certs has the certificates of the services on this machine. Its methods may be called from
// any goroutine.
type Certs struct {
	cfg     Config
	renewal flight.Group[string, *entry]

	firstIssue sync.Once
	firstCAs   chan *wire.IndexedCARoots // gives Follow the CAs from before the first certificate

	mu        sync.Mutex                     // guards certs
	certs     *simplelru.LRU[string, *entry] // by service
	caChanged sleep.Signal                   // outdate raises it while it holds mu
}

type entry struct {
	cert    *Cert
	renewAt time.Time // when to renew cert; zero means at once
}

// New returns an empty set of certificates.
func New(cfg Config) *Certs {
	certs, _ := simplelru.NewLRU[string, *entry](maxCerts, nil) // a positive size causes no error
	return &Certs{cfg: cfg, certs: certs, firstCAs: make(chan *wire.IndexedCARoots, 1)}
}

// outdate marks all certificates for renewal, because the CA has changed. The next request for a certificate gets a new one, and
// so do running blocking queries.
func (c *Certs) outdate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, service := range c.certs.Keys() { // the least recently used one first, so the order stays
		e, _ := c.certs.Peek(service)
		c.certs.Add(service, &entry{cert: e.cert}) // a new entry, because renewAt is read without the lock
	}
	c.caChanged.Raise()
}

// Request asks for the certificate of a service.
type Request struct {
	Service string
	// Token is the secret with which the servers are asked for a new certificate. All callers share the certificate, so the caller
	// of Get must check whether the token may have it.
	Token string
	After uint64 // wait for the next certificate if this is the ModifyIndex of the present one
	Wait  time.Duration
}

// Get returns the certificate of a service. If it has to wait for the next one, it returns the
// present one when the wait is over or ctx ends.
func (c *Certs) Get(ctx context.Context, r Request) (*Cert, error) {
	timeout := time.After(r.Wait)
	for {
		caChanged := c.caChanged.Next()
		e, err := c.getOrRenew(ctx, r.Service, r.Token)
		if err != nil {
			return nil, err
		}
		if r.After > 0 && e.cert.ModifyIndex == r.After {
			select {
			case <-time.After(time.Until(e.renewAt)):
				continue
			case <-caChanged:
				continue
			case <-timeout:
			case <-ctx.Done():
			}
		}
		return e.cert, nil
	}
}

// getOrRenew returns the certificate of a service, and renews it first if it is due. If the renewal fails while the old certificate is
// still valid, getOrRenew returns the old certificate, and tries again after retryPause, or when that certificate expires.
func (c *Certs) getOrRenew(ctx context.Context, service, token string) (*entry, error) {
	now := time.Now()
	c.mu.Lock()
	old, _ := c.certs.Get(service)
	caChanged := c.caChanged.Next()
	c.mu.Unlock()
	if old != nil && now.Before(old.renewAt) {
		return old, nil
	}
	const needsNewCall = false // a renewal that is already running will do
	return c.renewal.Do(ctx, service, needsNewCall, func() (*entry, error) {
		next := &entry{}
		cert, err := c.issue(ctx, service, token)
		switch {
		case err == nil:
			if old != nil { // programs wait for a higher index, and servers of different releases count in different ways
				cert.ModifyIndex = max(cert.ModifyIndex, old.cert.ModifyIndex+1)
			}
			half := max(cert.ValidBefore.Sub(now)/2, 0) // never negative, even if the clock of this machine is ahead
			next.cert, next.renewAt = cert, now.Add(sleep.Jitter(half, 1, 1.25))
		case old != nil && now.Before(old.cert.ValidBefore):
			next.cert, next.renewAt = old.cert, now.Add(min(retryPause, old.cert.ValidBefore.Sub(now)))
		default:
			return nil, err
		}
		c.store(service, next, caChanged)
		return next, nil
	})
}

// issue makes a private key, and lets a server sign a certificate for it.
func (c *Certs) issue(ctx context.Context, service, token string) (*Cert, error) {
	trusted, err := c.fetchCAs(ctx, 0)
	if err != nil {
		return nil, err
	}
	c.firstIssue.Do(func() { c.firstCAs <- trusted })
	owner := tlsutil.Subject{Datacenter: c.cfg.Datacenter, Service: service}
	key, request, err := tlsutil.NewNamedRequest(trusted.TrustDomain, tlsutil.NamedRequest{Subject: owner})
	if err != nil {
		return nil, err
	}
	cert := &Cert{key: &key}
	sign := &wire.SignRequest{Datacenter: c.cfg.Datacenter, CSR: string(request), WriteRequest: wire.WriteRequest{Token: token}}
	if err := c.cfg.RPC(ctx, wire.MethodConnectCASign, sign, &cert.IssuedCert); err != nil {
		return nil, err
	}
	return cert, nil
}

// store stores the entry of a service. At maxCerts, it first evicts the least recently used entry. caChanged is the channel of
// c.caChanged from before the certificate was requested.
func (c *Certs) store(service string, e *entry, caChanged <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if caChanged != c.caChanged.Next() { // the CA has changed meanwhile, so the old CA may have signed the certificate
		e.renewAt = time.Time{}
	}
	c.certs.Add(service, e)
}
