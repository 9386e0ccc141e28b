package upshift

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// The certificates are from a company's CA, whose key nobody here has. They name hosts, and no roles. The
// cluster works, strict in gossip and RPC. lictor secure gives every agent a certificate with its role, and the
// agents keep that over a restart with their old files.
func TestSecureCompanyCertificates(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	ca, err := harness.NewCA("company")
	harness.Must(t, err)
	strict := keys{
		"encrypt": harness.GossipKey, "ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem", "verify_incoming": true, "verify_outgoing": true,
	}
	var agents []*harness.Agent
	for i := range 4 {
		a := f.add(fmt.Sprintf("h%d", i+1), "dc1", i < 3, nil)
		if agents = append(agents, a); a.Server {
			f.config(a, strict, keys{"bootstrap_expect": 3})
		} else {
			f.config(a, strict)
		}
		cert, err := ca.Issue(time.Now().Add(24*time.Hour), a.Name+".example.net")
		harness.Must(t, err)
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": ca.PEM, "cert.pem": cert.CertPEM, "key.pem": cert.KeyPEM}))
		f.rungs[a] = rungs{"strict", "strict"}
	}
	harness.Must(t, f.StartAll())
	s1, c1 := agents[0], agents[3]
	harness.Must(t, harness.Poll("a write through the client", func() error {
		_, err := c1.Do("PUT", "/v1/kv/company", []byte("v"))
		return err
	}))

	var own []byte
	harness.Must(t, harness.Poll("the cluster's own CA", func() (err error) {
		own, err = s1.Do("GET", "/v1/connect/ca/roots?pem", nil)
		return err
	}))
	for _, a := range agents {
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": slices.Concat(ca.PEM, own)}))
		_, err := byAPI(a, false)
		harness.Must(t, err)
	}
	harness.Must(t, harness.Poll("the agents to trust the CA", func() error {
		_, err := c1.Do("PUT", "/v1/operator/secure", []byte(`{"Target": "strict"}`))
		return err
	}))
	isStrict(t, s1)

	roles := func() error {
		var status wire.EncryptionStatus
		if err := s1.GetJSON("/v1/operator/encryption", &status); err != nil {
			return err
		}
		var wrong []error
		for _, r := range status.Rows {
			if want := map[bool]string{true: "server", false: "client"}[r.Server]; r.Certificate != want || !r.CertIssued {
				wrong = append(wrong, fmt.Errorf("%s has a certificate for %q, issued by the cluster: %t", r.Node, r.Certificate, r.CertIssued))
			}
		}
		return errors.Join(wrong...)
	}
	harness.Must(t, harness.Poll("certificates with roles", roles))
	for _, a := range []*harness.Agent{agents[1], c1} {
		harness.Must(t, a.Restart())
	}
	harness.Must(t, harness.Poll("certificates with roles after a restart", roles))
	harness.Must(t, harness.Poll("a write after a restart", func() error {
		_, err := c1.Do("PUT", "/v1/kv/company", []byte("w"))
		return err
	}))
}
