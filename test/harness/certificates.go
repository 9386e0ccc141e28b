package harness

import (
	"testing"
	"time"
)

// MustCA is NewCA, and ends the test if that fails.
func MustCA(t testing.TB, name string) *CA {
	t.Helper()
	ca, err := NewCA(name)
	Must(t, err)
	return ca
}

// Issue returns a certificate for these names that is valid for a day.
func Issue(t testing.TB, ca *CA, names ...string) *Cert {
	t.Helper()
	return IssueUntil(t, ca, time.Now().Add(24*time.Hour), names...)
}

// IssueUntil returns a certificate for these names that expires at notAfter.
func IssueUntil(t testing.TB, ca *CA, notAfter time.Time, names ...string) *Cert {
	t.Helper()
	cert, err := ca.Issue(notAfter, names...)
	Must(t, err)
	return cert
}

// PutTLSFiles gives an agent trust in cas and a certificate, under the names of TLSFiles.
func PutTLSFiles(t testing.TB, a *Agent, cert *Cert, cas ...*CA) {
	t.Helper()
	files := map[string][]byte{"ca.pem": nil}
	for _, ca := range cas {
		files["ca.pem"] = append(files["ca.pem"], ca.PEM...)
	}
	if cert != nil {
		files["cert.pem"], files["key.pem"] = cert.CertPEM, cert.KeyPEM
	}
	Must(t, a.Put(files))
}
