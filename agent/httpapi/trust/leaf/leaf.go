// Package leaf keeps the certificates of the services on this machine. Programs get them from the HTTP API, each with its private
// key, and use them for mutual TLS with each other.
//
// This agent makes the private keys and keeps them in memory only. A server signs the certificates. After half of a certificate's
// lifetime, the next request or a running blocking query renews it.
package leaf

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"lictor/internal/flight"
	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/internal/refresh"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// retryPause is how long a certificate that could not be renewed is used before the next
// attempt.
const retryPause = time.Minute

// checkEvery is how often a blocking query looks at the clock. A timer for the renewal would stop while the machine is suspended.
const checkEvery = time.Minute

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
	// Bytes is the memory of the certificates; 0 means their share of the agent's memory. Each requested service name gets one.
	Bytes   int
	OnLimit limit.Reporter
	Now     func() time.Time // nil means time.Now
}

// Certs has the certificates of the services on this machine. Its methods may be called from
// any goroutine.
type Certs struct {
	cfg     Config
	renewal flight.Group[string, *entry]

	firstIssue sync.Once
	firstCAs   chan *wire.IndexedCARoots // gives Follow the CAs from before the first certificate

	certs     *refresh.Cache[string, *entry] // by service
	caChanged sleep.Signal                   // makes all certificates due for renewal
}

type entry struct {
	cert      *Cert
	renewAt   time.Time       // by the wall clock, like the certificate's dates: it has no monotonic reading
	caChanged <-chan struct{} // from before cert was requested
}

// isDue reports whether the certificate has to be renewed.
func (e *entry) isDue(now time.Time) bool {
	select {
	case <-e.caChanged:
		return true
	default:
		return !now.Before(e.renewAt)
	}
}

// New returns an empty set of certificates.
func New(cfg Config) *Certs {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	certs := refresh.New[string, *entry](refresh.Config{
		Bytes: cmp.Or(cfg.Bytes, memory.Certificates.Bytes()), OnFull: func() { cfg.OnLimit.Refused(limit.CertificateCache, nil) },
	})
	return &Certs{cfg: cfg, certs: certs, firstCAs: make(chan *wire.IndexedCARoots, 1)}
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
		e, err := c.getOrRenew(ctx, r.Service, r.Token)
		if err != nil {
			return nil, err
		}
		if r.After == 0 || e.cert.ModifyIndex != r.After {
			return e.cert, nil
		}
		select {
		case <-time.After(min(e.renewAt.Sub(c.cfg.Now()), checkEvery)):
		case <-e.caChanged:
		case <-timeout:
			if c.cfg.Now().Before(e.cert.ValidBefore) {
				return e.cert, nil
			}
			r.After = 0 // the clock has jumped: renew the certificate, and wait no longer
		case <-ctx.Done():
			return e.cert, nil
		}
	}
}

// getOrRenew returns the certificate of a service, and renews it first if it is due. If the renewal fails while the old certificate is
// still valid, getOrRenew returns the old certificate, and tries again after retryPause, or when that certificate expires.
func (c *Certs) getOrRenew(ctx context.Context, service, token string) (*entry, error) {
	now := c.cfg.Now()
	var old *entry
	if kept := c.certs.Get(service, now); kept != nil {
		old = kept.Value
	}
	if old != nil && !old.isDue(now) {
		return old, nil
	}
	// A renewal that is already running will do.
	return c.renewal.Do(ctx, service, func() (*entry, error) {
		next := &entry{caChanged: c.caChanged.Next()}
		cert, err := c.issue(ctx, service, token)
		switch {
		case err == nil:
			if old != nil { // programs wait for a higher index, and servers of different releases count in different ways
				cert.ModifyIndex = max(cert.ModifyIndex, old.cert.ModifyIndex+1)
			}
			half := max(cert.ValidBefore.Sub(now)/2, 0) // never negative, even if the clock of this machine is ahead
			next.cert, next.renewAt = cert, cert.ValidBefore.Add(-sleep.Jitter(half, 0.75, 1)).Round(0)
		case old != nil && now.Before(old.cert.ValidBefore):
			next.cert, next.renewAt = old.cert, now.Add(min(retryPause, old.cert.ValidBefore.Sub(now))).Round(0)
		default:
			return nil, err
		}
		c.certs.Add(strings.Clone(service), next, refresh.Size{Bytes: len(service) + memory.SizeOf(next)})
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
