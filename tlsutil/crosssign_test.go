package tlsutil

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"math/big"
	"net"
	"slices"
	"testing"
	"time"
)

// A CA that another one signs, or a certificate that is renewed, keeps all its restrictions.
func TestRestrictionsAreKept(t *testing.T) {
	network := func(s string) []*net.IPNet {
		_, n, err := net.ParseCIDR(s)
		if err != nil {
			t.Fatal(err)
		}
		return []*net.IPNet{n}
	}
	key, keyPEM, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	tpl := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "Company CA"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		BasicConstraintsValid: true, IsCA: true, MaxPathLen: 1, KeyUsage: x509.KeyUsageCertSign,
		ExtKeyUsage:                 []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		UnknownExtKeyUsage:          []asn1.ObjectIdentifier{{1, 2, 3, 4}},
		PermittedDNSDomainsCritical: true,
		PermittedDNSDomains:         []string{"consul", "localhost"}, ExcludedDNSDomains: []string{"secret.consul"},
		PermittedIPRanges: network("127.0.0.0/8"), ExcludedIPRanges: network("127.9.0.0/16"),
		PermittedEmailAddresses: []string{"example.com"}, ExcludedEmailAddresses: []string{"root@example.com"},
		PermittedURIDomains: []string{"example.com"}, ExcludedURIDomains: []string{"secret.example.com"},
		ExtraExtensions:       []pkix.Extension{{Id: asn1.ObjectIdentifier{1, 2, 3, 5}, Value: []byte("unknown")}},
		CRLDistributionPoints: []string{"http://ca.example.com/old.crl"}, // of the issuer
	}
	der, err := x509.CreateCertificate(rand.Reader, tpl, tpl, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	next := &Pair{Cert: encode("CERTIFICATE", der), Key: keyPEM}
	old := mustCA(t)
	crossPEM, err := CrossSign(old, next.Cert)
	if err != nil {
		t.Fatal(err)
	}
	compare(t, next.Cert, crossPEM)

	// An agent that knows only the old CA refuses what the new one must not sign.
	oldCert, err := ParseCA(append(old.Cert, old.Key...))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(oldCert)
	cross, err := ParseCertificates(crossPEM)
	if err != nil {
		t.Fatal(err)
	}
	for ip, want := range map[string]bool{"127.0.0.1": true, "127.9.0.1": false, "192.0.2.1": false} {
		leaf, err := ParseCertificates(issueRaw(t, next, &x509.Certificate{IPAddresses: []net.IP{net.ParseIP(ip)}, NotBefore: now, NotAfter: now.Add(time.Hour)}).Cert)
		if err != nil {
			t.Fatal(err)
		}
		if err := verifyCerts(leaf[0], cross, roots, now, x509.ExtKeyUsageAny); (err == nil) != want {
			t.Errorf("a certificate for %s: %v", ip, err)
		}
	}

	policy, err := x509.OIDFromInts([]uint64{1, 2, 3, 6})
	if err != nil {
		t.Fatal(err)
	}
	leaf := issueRaw(t, old, &x509.Certificate{
		Subject: pkix.Name{CommonName: "web"}, DNSNames: []string{"web"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		KeyUsage: x509.KeyUsageDigitalSignature, UnknownExtKeyUsage: []asn1.ObjectIdentifier{{1, 2, 3, 4}}, Policies: []x509.OID{policy},
	})
	renewed, err := Renew(old, leaf.Cert, 1)
	if err != nil {
		t.Fatal(err)
	}
	compare(t, leaf.Cert, renewed)
}

// compare checks that two certificates have the same subject and the same extensions, but for
// those of their issuers.
func compare(t *testing.T, before, after []byte) {
	t.Helper()
	a, err := ParseCertificates(before)
	if err != nil {
		t.Fatal(err)
	}
	b, err := ParseCertificates(after)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(a[0].RawSubject, b[0].RawSubject) {
		t.Errorf("the subject is %s, and was %s", b[0].Subject, a[0].Subject)
	}
	for _, e := range a[0].Extensions {
		has := slices.ContainsFunc(b[0].Extensions, func(f pkix.Extension) bool {
			return f.Id.Equal(e.Id) && f.Critical == e.Critical && bytes.Equal(f.Value, e.Value)
		})
		switch e.Id.String() {
		case "2.5.29.35", "2.5.29.31":
			if has && len(a[0].CRLDistributionPoints) > 0 {
				t.Errorf("extension %s is that of another issuer", e.Id)
			}
		default:
			if !has {
				t.Errorf("extension %s is lost", e.Id)
			}
		}
	}
}

// CrossSign returns no certificate that agents would refuse.
func TestCrossSignRefusesAnExpiredCA(t *testing.T) {
	now := time.Now()
	next := issueRaw(t, mustCA(t), &x509.Certificate{
		Subject: pkix.Name{CommonName: "Expired CA"}, NotBefore: now.Add(-2 * time.Hour), NotAfter: now.Add(-time.Hour),
		BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
	})
	if _, err := CrossSign(mustCA(t), next.Cert); err == nil {
		t.Error("an expired CA was signed")
	}
}

func TestMergeCAs(t *testing.T) {
	a, b := mustCA(t).Cert, mustCA(t).Cert
	both := slices.Concat(a, b)
	if got, err := MergeCAs(a, nil, both, b); err != nil || !bytes.Equal(got, both) {
		t.Errorf("want each CA once: %v\n%s", err, got)
	}
	if _, err := MergeCAs(nil, []byte{}); err == nil {
		t.Error("no error for a result without a CA")
	}
}

// A new CA may have the name of the old one. Its cross-certificate is no root, although its subject is its issuer.
func TestRenewKeepsCrossCertificateBetweenNamesakes(t *testing.T) {
	parse := func(pem []byte, err error) []*x509.Certificate {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		certs, err := ParseCertificates(pem)
		if err != nil {
			t.Fatal(err)
		}
		return certs
	}
	old, now := mustCA(t), time.Now()
	oldCert := parse(old.Cert, nil)[0]
	key, keyPEM, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	tpl := &x509.Certificate{
		SerialNumber: big.NewInt(1), RawSubject: oldCert.RawSubject, NotBefore: oldCert.NotBefore, NotAfter: oldCert.NotAfter,
		BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, tpl, tpl, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	next := &Pair{Cert: encode("CERTIFICATE", der), Key: keyPEM}
	cross := parse(CrossSign(old, next.Cert))[0]
	leaf := issueRaw(t, next, &x509.Certificate{DNSNames: []string{"localhost"}, NotBefore: now, NotAfter: now.Add(time.Hour)})
	next.Cert = append(next.Cert, encode("CERTIFICATE", cross.Raw)...)

	renewed := parse(Renew(next, leaf.Cert, 1))
	if err := verifyCerts(renewed[0], renewed[1:], Pool(oldCert), time.Now(), x509.ExtKeyUsageAny); err != nil {
		t.Errorf("an agent that knows only the old CA refuses the certificate: %v", err)
	}
}
