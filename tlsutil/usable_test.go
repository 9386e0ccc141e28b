package tlsutil

import (
	"bytes"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// The files in testdata/odd were made with openssl, because Go does not make such certificates. Each has a
// certificate and its key, which protects nothing.
func oddFile(t *testing.T, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", "odd", name+".pem"))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

var unparsable = encode("CERTIFICATE", []byte("no certificate"))

func TestOddCertificatesDoNotSpoilABundle(t *testing.T) {
	ca := mustCA(t)
	cert := mustIssue(t, ca, RoleServer, "dc1")
	dir := t.TempDir()
	folder, link := filepath.Join(dir, "cas"), filepath.Join(dir, "link")
	write := func(name string, parts ...[]byte) string {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, slices.Concat(parts...), 0o600)); err != nil {
			t.Fatal(err)
		}
		return path
	}
	crl, negative, weak := encode("X509 CRL", []byte("x")), oddFile(t, "negative-serial"), oddFile(t, "rsa-512")
	bundle := write("bundle.pem", unparsable, negative, crl, weak, ca.Cert)
	for name, b := range map[string][]byte{"README": []byte("CAs"), "odd.pem": unparsable, "negative.pem": negative, "data/ca.pem": ca.Cert} {
		write("cas/"+name, b)
	}
	if err := errors.Join(os.Symlink(folder, link), os.Symlink("data", filepath.Join(folder, "current"))); err != nil {
		t.Fatal(err)
	}
	b, _ := os.ReadFile(bundle)
	skipped := map[string]int{"ca_file": 5, "ca_path": 3, "in memory": 5} // the odd files have their keys, too
	for name, s := range map[string]Stanza{"ca_file": {CAFile: bundle}, "ca_path": {CAPath: link}, "in memory": {CAPEM: b}} {
		s.CertPEM, s.KeyPEM, s.VerifyIncoming, s.VerifyServerHostname = slices.Concat(cert.Cert, unparsable), cert.Key, true, true
		cfg := Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul", Server: true}
		warnings, err := Check(cfg, time.Now())
		if n := strings.Count(strings.Join(warnings, "\n"), "trusts the other CAs"); err != nil || n != skipped[name] {
			t.Fatalf("%s: %q %v", name, warnings, err)
		}
		if m := mustNew(t, cfg).state.Load().rpc; len(m.cas) != 2 || len(m.cert.Certificate) != 1 {
			t.Errorf("%s: %d CAs, and %d certificates in the chain", name, len(m.cas), len(m.cert.Certificate))
		}
	}

	// Without a CA that can be used, a client would trust those of the system.
	write("cas/half.pem", ca.Cert[:100])
	for want, s := range map[string]Stanza{
		"certificate 1 of the bundle": {CAFile: write("odd.pem", unparsable)}, "too weak": {CAPEM: weak}, "cut off": {CAPath: folder},
		"no CERTIFICATE block": {CAPath: filepath.Dir(write("other/README", []byte("CAs")))},
	} {
		if _, err := New(Config{InternalRPC: s}, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

func TestCertificatesWithWhichHandshakesFail(t *testing.T) {
	ca := mustCA(t)
	only := func(usage x509.ExtKeyUsage) []byte {
		p := issueRaw(t, ca, &x509.Certificate{DNSNames: []string{"server.dc1.consul"}, NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: []x509.ExtKeyUsage{usage}})
		return slices.Concat(p.Cert, p.Key)
	}
	https := func(pem []byte) Config {
		certs, _ := ParseCertificates(pem)
		return Config{HTTPS: Stanza{CertPEM: pem, KeyPEM: pem}, ServesHTTPS: true, Clock: func() time.Time { return certs[0].NotAfter }}
	}
	rpc := func(pem []byte, server, incoming bool) Config {
		cfg := rpcConfig(ca.Cert, &Pair{Cert: pem, Key: pem}, incoming, true, false)
		cfg.Server, cfg.HTTPS, cfg.Clock = server, cfg.InternalRPC, time.Now
		return cfg
	}
	forServers, forClients := only(x509.ExtKeyUsageServerAuth), only(x509.ExtKeyUsageClientAuth)
	for i, tc := range []struct {
		cfg    Config
		want   string
		starts bool
	}{
		{https(oddFile(t, "rsa-512")), "TLS cannot work with this key (RSA 512 bits)", false},
		{https(oddFile(t, "p-224")), "TLS cannot work with this key (ECDSA P-224)", false},
		{https(oddFile(t, "sha-1")), "signed with ECDSA-SHA1", true},
		{https(oddFile(t, "critical-extension")), "unhandled critical extension", true},
		{https(forClients), "lacks serverAuth", true},
		{rpc(forClients, true, false), "lacks serverAuth", true},
		{rpc(forServers, true, true), "lacks clientAuth", true},
		{https(oddFile(t, "negative-serial")), "", true},
		{https(forServers), "", true},
		{rpc(forServers, true, false), "", true},
		{rpc(forClients, false, true), "", true},
	} {
		if _, err := Check(tc.cfg, tc.cfg.Clock()); (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%d: Check: %v, want %q", i, err, tc.want)
		}
		var log bytes.Buffer
		_, err := New(tc.cfg, hclog.New(&hclog.LoggerOptions{Output: &log}))
		if (err == nil) != tc.starts || tc.starts && !strings.Contains(log.String(), tc.want) {
			t.Errorf("%d: New: %v, with the log %s", i, err, &log)
		}
	}
}
