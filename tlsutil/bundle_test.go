package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"testing"
)

// Tools disagree about the type of a key's PEM block. Every key file that crypto/tls reads must work here.
func TestKeyFormatsUnderEveryLabel(t *testing.T) {
	t.Parallel()
	for _, keyType := range []string{"ec", "rsa"} {
		ca, err := CreateCA(CARequest{Domain: "consul", Days: 1, KeyType: keyType})
		if err != nil {
			t.Fatal(err)
		}
		key, err := ParseKey(ca.Key)
		if err != nil {
			t.Fatal(err)
		}
		pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			t.Fatal(err)
		}
		traditional, _ := pem.Decode(ca.Key)
		for format, der := range map[string][]byte{"PKCS #8": pkcs8, "PKCS #1 or SEC 1": traditional.Bytes, "cut off": pkcs8[:40]} {
			for _, label := range []string{"PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY", "PUBLIC KEY"} {
				_, want := tls.X509KeyPair(ca.Cert, encode(label, der))
				if _, _, got := parseKeyPair(ca.Cert, encode(label, der)); (got == nil) != (want == nil) {
					t.Errorf("%s key in %s, labeled %s: %v; crypto/tls: %v", keyType, format, label, got, want)
				}
			}
		}
	}
}
