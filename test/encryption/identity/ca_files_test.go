package identity

import (
	"crypto/mldsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// newMLDSAKey returns a key of the largest kind, also in PEM.
func newMLDSAKey(t *testing.T) (*mldsa.PrivateKey, []byte) {
	key, err := mldsa.GenerateKey(mldsa.MLDSA87())
	harness.Must(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	harness.Must(t, err)
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// A cluster with a company's ML-DSA CA, whose ca_file is as large as the bundle of a distribution. Clients join in every way, and the servers
// know which CAs each agent trusts, so that the CA can be replaced.
func TestLargeCAFileAndMLDSA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	type keys = harness.Keys
	_, caKey := newMLDSAKey(t)
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 100, Key: caKey})
	harness.Must(t, err)
	var bundle []byte
	for i := range 150 {
		other, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 100, CommonName: fmt.Sprint(i, strings.Repeat("x", 800))})
		harness.Must(t, err)
		bundle = append(bundle, other.Cert...)
	}
	bundle = append(bundle, ca.Cert...)

	c, jwtKey := harness.NewChecked(t), tokentest.NewKey(t)
	gossipKey := keys{"encrypt": harness.GossipKey}
	startByHand := func(a *harness.Agent, kind tlsutil.Role, settings keys) {
		key, keyPEM := newMLDSAKey(t)
		cert, err := tlsutil.IssueForKey(ca, key.Public(), tlsutil.CertRequest{Kind: kind, Datacenter: "dc1", Domain: "consul", Days: 90})
		harness.Must(t, err)
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": bundle, "cert.pem": cert, "key.pem": keyPEM}))
		harness.Configure(t, a, harness.TLSFiles, harness.VerifyKeys(true, true, true), gossipKey, settings)
		harness.Must(t, a.Start())
	}
	s1, s2, byHand := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("by-hand")
	for _, s := range []*harness.Agent{s1, s2} {
		startByHand(s, tlsutil.RoleServer, keys{
			"bootstrap_expect": 2, "auto_encrypt": keys{"allow_tls": true}, "auto_config": keys{"authorization": keys{"enabled": true, "static": keys{
				"jwt_validation_pub_keys": []string{tokentest.PublicPEM(t, jwtKey)}, "jwt_supported_algs": []string{"ES256"},
			}}},
		})
	}
	startByHand(byHand, tlsutil.RoleClient, nil)
	harness.Await(t, "a write", func() error { _, err := byHand.Do("PUT", "/v1/kv/x", nil); return err })
	await := func(want, command string, args ...string) {
		t.Helper()
		line := slices.Concat(strings.Fields(command), []string{"-http-addr=" + s1.Addr(harness.HTTPPort)}, args)
		harness.Await(t, command+" to print "+want, func() error {
			r, err := s1.CLI(c.Dir, line...)
			if err == nil && (r.Code != 0 || !strings.Contains(r.Stdout+r.Stderr, want)) {
				err = fmt.Errorf("%+v", r)
			}
			return err
		})
	}
	caFile := filepath.Join(c.Dir, "ca-and-key.pem")
	harness.Must(t, os.WriteFile(caFile, slices.Concat(ca.Cert, ca.Key), 0o600))
	await("", "authority import", caFile, caFile)
	var cas wire.IndexedCARoots
	harness.Must(t, s1.GetJSON("/v1/connect/ca/roots", &cas))
	if !slices.ContainsFunc(cas.Roots, func(r *wire.CARoot) bool { return r.Active && r.PrivateKeyType == "ml-dsa-87" }) {
		t.Errorf("the roots lack the type of the key: %+v", cas.Roots)
	}

	withToken, autoEncrypt, autoConfig := c.AddClient("token"), c.AddClient("auto-encrypt"), c.AddClient("auto-config")
	harness.Must(t, withToken.Start("-join-token="+harness.JoinToken(t, c, s1)))
	harness.Configure(t, autoEncrypt, harness.VerifyKeys(false, true, true), gossipKey, keys{"ca_file": "ca.pem", "auto_encrypt": keys{"tls": true}})
	harness.Configure(t, autoConfig, keys{"ca_file": "ca.pem", "auto_config": keys{"enabled": true}})
	autoConfig.Env("CONSUL_INTRO_TOKEN=" + tokentest.Sign(t, "ES256", jwtKey, tokentest.Valid(autoConfig.Name, nil)))
	for _, a := range []*harness.Agent{autoEncrypt, autoConfig} {
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": ca.Cert}))
		harness.Must(t, a.Start())
	}
	for _, a := range []*harness.Agent{withToken, autoEncrypt, autoConfig} {
		harness.Await(t, "an RPC of "+a.Name, a.RPC)
	}
	_, err = withToken.Get("/v1/agent/connect/ca/leaf/web")
	harness.Must(t, err)
	await("", "authority rotate", "-finish") // it drops the CA that the first leader has created, if no agent needs it
	await("CA for new certificates: 6 of 6", "authority status")
	await("Strict", "encryption verify")
	await("ML-DSA-87", "encryption report")
}
