package tlsutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/fips140"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"lictor/test/harness/expect"
)

func TestWhatFIPSModeExcludes(t *testing.T) {
	expect.WithFIPSOnly(t, func(t *testing.T) {
		refused := func(what string, err error) {
			t.Helper()
			if err == nil || !strings.Contains(err.Error(), what) || !strings.Contains(err.Error(), "not approved in FIPS 140-3 mode") {
				t.Errorf("%s: %v", what, err)
			}
		}
		const gcm = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
		for what, s := range map[string]Stanza{
			"tls_min_version: TLSv1_1": {MinVersion: "TLSv1_1"},
			"CHACHA20":                 {CipherSuites: []string{gcm, "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"}},
			"CBC_SHA":                  {CipherSuites: []string{"TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA"}},
			"tls_ecdh_curves: X25519":  {Curves: []tls.CurveID{tls.X25519, tls.CurveP256}},
		} {
			_, err := Check(Config{HTTPS: s}, time.Now())
			refused(what, err)
		}
		if _, err := Check(Config{HTTPS: Stanza{CipherSuites: []string{gcm}, Curves: []tls.CurveID{tls.X25519MLKEM768, tls.CurveP384}}}, time.Now()); err != nil {
			t.Errorf("approved settings: %v", err)
		}

		ecKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		var short *rsa.PrivateKey
		var request []byte
		fips140.WithoutEnforcement(func() { // as another program would make them
			if short, err = rsa.GenerateKey(rand.Reader, 1024); err == nil {
				request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{SignatureAlgorithm: x509.ECDSAWithSHA1}, ecKey)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		_, err = RequestedKey(request)
		refused("SHA-1", err)

		template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, short.Public(), ecKey)
		if err != nil {
			t.Fatal(err)
		}
		weak, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		refused("RSA 1024", checkKey(weak))
		refused("RSA 1024", verifyCerts(weak, nil, Pool(weak), time.Now(), x509.ExtKeyUsageAny))
		_, _, err = parseCAs(encode("CERTIFICATE", der))
		refused("RSA 1024", err)
	})
}
