package tlsutil

import (
	"crypto/rand"
	"crypto/x509"
	"math/big"
	"reflect"
	"slices"
	"testing"
	"time"
)

// Trust verifies no signature while nothing changes, and follows both the clock and the settings.
func TestTrustIsRemembered(t *testing.T) {
	now := time.Now()
	configFor := func(ca *Pair) Config {
		cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleClient, "dc1"), false, false, false)
		cfg.Clock = func() time.Time { return now }
		return cfg
	}
	c, err := New(configFor(mustCA(t)), nil)
	if err != nil {
		t.Fatal(err)
	}
	first, known := c.Trust(), c.trust.Load()
	c.Trust().CAs[0] = "changed by a caller"
	now = now.Add(time.Minute)
	if got := c.Trust(); !reflect.DeepEqual(got, first) || c.trust.Load() != known {
		t.Errorf("a minute later: %+v, was %+v; computed again: %t", got, first, c.trust.Load() != known)
	}

	start, m := now, c.state.Load().rpc
	for _, cert := range []*x509.Certificate{m.cert.Leaf, m.cas[0]} {
		for _, now = range []time.Time{cert.NotAfter, cert.NotAfter.Add(time.Second), cert.NotBefore, cert.NotBefore.Add(-time.Second), start} {
			if got, want := c.Trust(), m.trust(); !reflect.DeepEqual(got, want) {
				t.Errorf("at %s: %+v, want %+v", now, got, want)
			}
		}
	}

	if err := c.Update(configFor(mustCA(t))); err != nil {
		t.Fatal(err)
	}
	if got := c.Trust(); got.Signer == "" || got.Signer == first.Signer {
		t.Errorf("with another CA: %+v, was %+v", got, first)
	}
}

func TestTrust(t *testing.T) {
	ca, other := mustCA(t), mustCA(t)
	trust := func(cas []byte, cert *Pair) Trust {
		t.Helper()
		c, err := New(rpcConfig(cas, cert, false, false, false), nil)
		if err != nil {
			t.Fatal(err)
		}
		return c.Trust()
	}
	cert := mustIssue(t, ca, RoleClient, "dc1")
	one, both := trust(ca.Cert, cert), trust(slices.Concat(other.Cert, ca.Cert), cert)
	if len(one.CAs) != 1 || len(one.Signer) != 16 || one.Signer != one.CAs[0] {
		t.Errorf("with one CA: %+v", one)
	}
	if len(both.CAs) != 2 || both.Signer != one.Signer || both.CAs[0] == both.CAs[1] || both.CAs[1] != one.Signer {
		t.Errorf("with two: %+v, and with one %+v", both, one)
	}
	if got := trust(ca.Cert, nil); got.Signer != "" || !slices.Equal(got.CAs, one.CAs) {
		t.Errorf("without a certificate: %+v", got)
	}
	if got := trust(nil, nil); got.Signer != "" || len(got.CAs) != 0 {
		t.Errorf("with nothing: %+v", got)
	}

	// A CA that is renewed with the same key keeps its identifier.
	old, key, err := parseSigner(ca)
	if err != nil {
		t.Fatal(err)
	}
	next := *old
	next.SerialNumber, next.NotAfter = big.NewInt(99), old.NotAfter.AddDate(1, 0, 0)
	der, err := x509.CreateCertificate(rand.Reader, &next, &next, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	if got := trust(encode("CERTIFICATE", der), cert); got.Signer != one.Signer {
		t.Errorf("renewed: %+v, was %+v", got, one)
	}
}
