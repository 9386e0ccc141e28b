package upshift

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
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

	for _, a := range agents {
		trustOwnCA(t, a, ca)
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

// Two datacenters verify their servers with a company's CA, and a client has auto_encrypt. No server changes its certificate until
// the client and the other datacenter would accept the new one. The client keeps the name under which programs verify it.
func TestSecureWaitsUntilAllTrustTheNewCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for kind, tc := range map[string]struct {
		name     string // in the certificate of a server; %s is its datacenter
		settings keys
	}{
		"host names":            {"%s.example.net", keys{"verify_incoming": true}},
		"roles":                 {"server.%s.consul", keys{"verify_incoming": true, "verify_server_hostname": true}},
		"wildcards":             {"*.%s.consul", keys{"verify_incoming": true, "verify_server_hostname": true}},
		"roles, and gossip key": {"server.%s.consul", keys{"encrypt": harness.GossipKey}},
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t)
			ca, err := harness.NewCA("company")
			harness.Must(t, err)
			verifies := with(keys{"ca_file": "ca.pem", "verify_outgoing": true}, tc.settings)
			s1 := f.add("s1", "dc1", true, keys{"auto_encrypt": keys{"allow_tls": true}})
			s2 := f.add("s2", "dc2", true, keys{"retry_join_wan": []string{s1.IP}, "retry_interval_wan": "1s"})
			for _, s := range []*harness.Agent{s1, s2} {
				f.config(s, verifies, keys{"bootstrap_expect": 1, "cert_file": "cert.pem", "key_file": "key.pem"})
				cert, err := ca.Issue(time.Now().Add(24*time.Hour), fmt.Sprintf(tc.name, s.Datacenter))
				harness.Must(t, err)
				harness.Must(t, s.Put(map[string][]byte{"ca.pem": ca.PEM, "cert.pem": cert.CertPEM, "key.pem": cert.KeyPEM}))
			}
			const apiName = "api.example.net"
			c := f.add("c", "dc1", false, keys{"ports": keys{"https": 8501}, "auto_encrypt": keys{"tls": true, "dns_san": []string{apiName}}})
			f.config(c, verifies, keys{"verify_incoming": false})
			harness.Must(t, c.Put(map[string][]byte{"ca.pem": ca.PEM}))
			harness.Must(t, f.StartAll())

			writeToDC2 := func() error {
				_, err := c.Do("PUT", "/v1/kv/company?dc=dc2", nil)
				return err
			}
			begin := func() error {
				_, err := s1.Do("PUT", "/v1/operator/secure", []byte(`{"Target": "strict"}`))
				return err
			}
			harness.Must(t, harness.Poll("a write to dc2", writeToDC2))
			// A renewal would bring the server's new ca_file to the client, so the server issues no certificates for now.
			allowTLS := func(allow bool) {
				s1.Set(keys{"auto_encrypt": keys{"allow_tls": allow}})
				s1.Kill()
				harness.Must(t, s1.Start())
				harness.AwaitLeader(t, s1)
				harness.Must(t, f.WaitMembers())
			}
			allowTLS(false)
			trustOwnCA(t, s1, ca)
			harness.Await(t, "a write to dc2", writeToDC2)
			for _, path := range []string{"/v1/operator/secure", "/v1/operator/secure/lower"} {
				_, err := s1.Do("PUT", path, []byte(`{"Target": "strict"}`))
				if err == nil || !strings.Contains(err.Error(), c.Name+" does not trust") {
					t.Fatalf("%s before the client trusts the new CA: got %v, want a refusal that names the client", path, err)
				}
			}
			trustOwnCA(t, c, ca)
			allowTLS(true)
			harness.Await(t, "a write to dc2", writeToDC2)
			harness.Must(t, harness.Poll("the change to begin", begin))
			harness.Must(t, harness.Poll("dc1 to wait for dc2", func() error {
				status, err := s1.Get("/v1/operator/secure")
				if err == nil && !strings.Contains(string(status), "does not know this datacenter's CA") {
					return errors.New(string(status))
				}
				return err
			}))
			harness.Must(t, writeToDC2())
			trustOwnCA(t, s2, ca)
			harness.Must(t, harness.Poll("both datacenters to be strict", func() error { return secured(s1, "strict", 2) }))

			for _, a := range []*harness.Agent{s1, c} {
				a.Kill()
				harness.Must(t, a.Start())
			}
			harness.Must(t, harness.Poll("a write to dc2 after a restart", writeToDC2))
			conn, err := tls.Dial("tcp", c.Addr(harness.HTTPSPort), &tls.Config{InsecureSkipVerify: true})
			harness.Must(t, err)
			defer conn.Close()
			harness.Must(t, conn.ConnectionState().PeerCertificates[0].VerifyHostname(apiName))
		})
	}
}

// trustOwnCA gives an agent the CA of its datacenter besides that of the company, and reloads it.
func trustOwnCA(t *testing.T, a *harness.Agent, company *harness.CA) {
	t.Helper()
	harness.Must(t, harness.Poll("the cluster's own CA", func() error {
		own, err := a.Get("/v1/connect/ca/roots?pem")
		if len(own) == 0 || err != nil {
			return errors.Join(errors.New("it has none"), err)
		}
		return a.Put(map[string][]byte{"ca.pem": slices.Concat(company.PEM, own)})
	}))
	_, err := byAPI(a, false)
	harness.Must(t, err)
}
