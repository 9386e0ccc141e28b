package leaf_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/trust/leaf"
	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const life = 72 * time.Hour

// servers signs certificates as a server does, but without a CA.
type servers struct {
	signed atomic.Int64
	down   atomic.Bool
	ca     atomic.Int64              // counts the changes of the CA
	asked  atomic.Int64              // counts the queries for the CAs
	index  func(signed int64) uint64 // of a certificate; nil means its number
	jump   atomic.Int64              // how far the wall clock is ahead of the timers, as a time.Duration
}

func (s *servers) now() time.Time { return time.Now().Add(time.Duration(s.jump.Load())) }

func (s *servers) rpc(_ context.Context, method string, args, reply any) error {
	switch {
	case s.down.Load():
		return wire.ErrNoServers
	case method == "ConnectCA.Roots":
		s.asked.Add(1)
		*reply.(*wire.IndexedCARoots) = wire.IndexedCARoots{TrustDomain: "id.consul", ActiveRootID: fmt.Sprint(s.ca.Load())}
		return nil
	case method != "ConnectCA.Sign":
		return errors.New("unexpected method")
	}
	r, err := tlsutil.ParseNamedRequest(args.(*wire.SignRequest).CSR)
	if err != nil {
		return err
	}
	out := reply.(*wire.IssuedCert)
	out.Service, out.ServiceURI = r.Service, r.URI("id.consul").String()
	out.ValidAfter, out.ValidBefore = s.now(), s.now().Add(life)
	out.ModifyIndex = uint64(s.signed.Add(1))
	if s.index != nil {
		out.ModifyIndex = s.index(s.signed.Load())
	}
	return nil
}

func get(t *testing.T, c *leaf.Certs, service string, after uint64, wait time.Duration) *leaf.Cert {
	t.Helper()
	cert, err := c.Get(t.Context(), leaf.Request{Service: service, After: after, Wait: wait})
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// Programs ask for a certificate as often as they like, and a server signs it once. A program
// that waits for the next one gets it long before the present one ends.
func TestCertificateIsRenewedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &servers{}
		c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: s.rpc})
		first := get(t, c, "web", 0, 0)
		if again := get(t, c, "web", 0, 0); again != first || first.Service != "web" || first.ServiceURI != "spiffe://id.consul/ns/default/dc/dc1/svc/web" {
			t.Errorf("%+v, then %+v", first, again)
		}
		if same := get(t, c, "web", first.ModifyIndex, time.Minute); same != first {
			t.Error("a new certificate after a minute")
		}
		next := get(t, c, "web", first.ModifyIndex, life)
		if left := time.Until(first.ValidBefore); next == first || next.PrivateKey() == first.PrivateKey() || left < life/4 {
			t.Errorf("%s before the end of the first certificate, the index is %d", left, next.ModifyIndex)
		}
		if n := s.signed.Load(); n != 2 {
			t.Errorf("%d certificates were signed", n)
		}
	})
}

// Timers stop while a machine is suspended. No program gets the expired certificate afterwards, even if it was waiting for the next one.
func TestCertificateIsRenewedAfterASuspension(t *testing.T) {
	for _, wait := range []time.Duration{2 * time.Second, 10 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			s := &servers{}
			c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: s.rpc, Now: s.now})
			first, start := get(t, c, "web", 0, 0), time.Now()
			time.AfterFunc(time.Second, func() { s.jump.Store(int64(2 * life)) })
			next := get(t, c, "web", first.ModifyIndex, wait)
			if waited := time.Since(start); !next.ValidBefore.After(s.now()) || waited > time.Minute {
				t.Errorf("after %s of %s, at %s, the program gets a certificate that expires at %s", waited, wait, s.now(), next.ValidBefore)
			}
		})
	}
}

// A clock that was ahead and is corrected does not postpone the renewal.
func TestCertificateIsRenewedAfterTheClockGoesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead := 10 * life
		c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: (&servers{}).rpc, Now: func() time.Time { return time.Now().Add(ahead) }})
		get(t, c, "web", 0, 0)
		ahead = 0
		time.Sleep(life)
		if cert := get(t, c, "web", 0, 0); !cert.ValidBefore.After(time.Now()) {
			t.Errorf("the certificate expired at %s", cert.ValidBefore)
		}
	})
}

func noDelay() time.Duration { return 0 }

// After a change of the CA, programs get a new certificate with a higher index, also those that wait for one.
func TestCertificateFollowsTheCA(t *testing.T) {
	for name, index := range map[string]func(int64) uint64{
		"rises": nil, "stays": func(int64) uint64 { return 7 }, "falls": func(signed int64) uint64 { return uint64(100 - signed) },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &servers{index: index}
			c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: s.rpc})
			go c.Follow(t.Context(), noDelay)
			if time.Sleep(time.Minute); s.asked.Load() > 0 {
				t.Error("an agent without certificates asks the servers")
			}
			web, db := get(t, c, "web", 0, 0), get(t, c, "db", 0, 0)
			if get(t, c, "web", web.ModifyIndex, time.Minute) != web {
				t.Error("a new certificate from the same CA")
			}
			s.down.Store(true)
			time.AfterFunc(time.Minute, func() { s.ca.Add(1); s.down.Store(false) })
			if next := get(t, c, "web", web.ModifyIndex, 75*time.Second); next.ModifyIndex <= web.ModifyIndex {
				t.Errorf("the index of the servers %s: a program that waits after %d gets %d", name, web.ModifyIndex, next.ModifyIndex)
			}
			if get(t, c, "db", 0, 0) == db {
				t.Error("a program that asks gets the old certificate")
			}
		})
	}
}

// A certificate stays in use while no server answers, until it ends.
func TestCertificateOutlivesTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &servers{}
		c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: s.rpc})
		first := get(t, c, "web", 0, 0)
		s.down.Store(true)
		time.Sleep(life - time.Hour)
		if now := get(t, c, "web", 0, 0); now.PrivateKey() != first.PrivateKey() {
			t.Error("another certificate")
		}
		time.Sleep(2 * time.Hour)
		if cert, err := c.Get(t.Context(), leaf.Request{Service: "web"}); !errors.Is(err, wire.ErrNoServers) {
			t.Errorf("%+v, %v: want an error after the end of the certificate", cert, err)
		}
		s.down.Store(false)
		get(t, c, "web", 0, 0)
	})
}

// A renewal that fails shortly before the expiry does not keep the certificate in use after it.
func TestExpiredCertificateIsNeverReturned(t *testing.T) {
	for _, left := range []time.Duration{time.Second, 30 * time.Second, time.Minute, time.Hour} {
		for _, serversReturn := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				s := &servers{}
				c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: s.rpc})
				first := get(t, c, "web", 0, 0)
				s.down.Store(true)
				time.Sleep(life - left)
				get(t, c, "web", 0, 0)
				s.down.Store(!serversReturn)
				time.Sleep(left)
				cert, err := c.Get(t.Context(), leaf.Request{Service: "web"})
				if cert == first || serversReturn != (err == nil) {
					t.Errorf("renewal failed %s before the expiry, servers return: %v: expired certificate: %v, error: %v",
						left, serversReturn, cert == first, err)
				}
			})
		}
	}
}

func TestPrivateKeyIsNotPrinted(t *testing.T) {
	t.Parallel()
	cert := get(t, leaf.New(leaf.Config{Datacenter: "dc1", RPC: (&servers{}).rpc}), "web", 0, 0)
	for _, format := range []string{"%v", "%+v", "%#v"} {
		if text := fmt.Sprintf(format, cert); strings.Contains(text, "PRIVATE") || strings.Contains(text, "45, 45, 45") || strings.Contains(text, "45 45 45") {
			t.Errorf("%s prints the key: %s", format, text)
		}
	}
}

// The CA changes while a certificate of the old CA is on its way. A program that waits for the next certificate gets it at once.
func TestRenewalDoesNotHideANewCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &servers{}
		c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: func(ctx context.Context, method string, args, reply any) error {
			if method == wire.MethodConnectCASign && s.signed.Load() == 0 {
				s.ca.Add(1)
				defer time.Sleep(time.Second)
			}
			return s.rpc(ctx, method, args, reply)
		}})
		go c.Follow(t.Context(), noDelay)
		first := get(t, c, "web", 0, 0)
		if get(t, c, "web", first.ModifyIndex, time.Second) == first {
			t.Error("the program keeps the certificate of the old CA")
		}
	})
}

// Programs can ask for any number of services. The agent keeps the certificates that are in use, and forgets the others.
func TestMemoryOfCertificatesIsLimited(t *testing.T) {
	t.Parallel()
	var hit limit.Name
	c := leaf.New(leaf.Config{Datacenter: "dc1", RPC: new(servers).rpc, Bytes: 32 << 10, OnLimit: func(name limit.Name, _ error) { hit = name }})
	inUse, unused := get(t, c, "in-use", 0, 0), get(t, c, "unused", 0, 0)
	for i := range 64 {
		get(t, c, fmt.Sprint("service-", i), 0, 0)
		if get(t, c, "in-use", 0, 0) != inUse {
			t.Fatalf("a certificate that is in use was replaced after %d others", i+1)
		}
	}
	if get(t, c, "unused", 0, 0) == unused || hit != limit.CertificateCache {
		t.Errorf("all certificates are kept, or the limit is not named: %q", hit)
	}
}
