package tlsutil

import (
	"crypto/tls"
	"slices"
	"strings"
	"testing"
)

// In each row an attempt fails with the advice, and succeeds once the advice is followed.
func TestFollowingAdviceAboutPeers(t *testing.T) {
	ca, otherCA := mustCA(t), mustCA(t)
	server, client := mustIssue(t, ca, RoleServer, "dc1"), mustIssue(t, ca, RoleClient, "dc1")
	strict := func(cert *Pair) Config { return rpcConfig(ca.Cert, cert, true, true, true) }

	// dial connects to a server of dc, and returns the caller's diagnosis. peer changes the server's side.
	dial := func(t *testing.T, from, to Config, dc string, peer func(*tls.Config)) error {
		caller := mustNew(t, from)
		out, err := caller.OutgoingRPC(dc)
		if err != nil {
			t.Fatal(err)
		}
		pair, err := tls.X509KeyPair(to.InternalRPC.CertPEM, to.InternalRPC.KeyPEM)
		if err != nil {
			t.Fatal(err)
		}
		in := &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert}
		peer(in)
		if _, _, serverErr, err := handshake(t, in, out); err != nil {
			return caller.Diagnose(err, Outgoing).Err()
		} else if serverErr != nil {
			t.Fatal(serverErr)
		}
		return nil
	}
	judge := func(t *testing.T, by Config, cert []byte) Judgement {
		chain, _ := ParseCertificates(cert)
		return mustNew(t, by).Judge(chain, "server.dc1.consul")
	}
	// judgeAPI judges the HTTPS API of a client agent. Only servers know the CA from which they issue certificates.
	judgeAPI := func(t *testing.T, isServer bool, cert *Pair) error {
		cfg := strict(server)
		cfg.HTTPS, cfg.Server = Stanza{CAPEM: ca.Cert}, isServer
		c := mustNew(t, cfg)
		if isServer {
			if err := c.AcceptClients(otherCA.Cert); err != nil {
				t.Fatal(err)
			}
		}
		chain, _ := ParseCertificates(cert.Cert)
		return c.JudgeMemberAPI(chain)
	}
	key, _, err := newKey()
	if err != nil {
		t.Fatal(err)
	}
	service, err := IssueForSubject(ca, key.Public(), Subject{Service: "web", Datacenter: "dc1"}, "example.consul", "consul", day)
	if err != nil {
		t.Fatal(err)
	}

	for name, row := range map[string]struct {
		advice  string
		attempt func(t *testing.T, followed bool) error
	}{
		"no certificate with TLS 1.2": {"; set cert_file and key_file here", func(t *testing.T, followed bool) error {
			from := rpcConfig(ca.Cert, after(followed, client, nil), false, true, true)
			return dial(t, from, strict(server), "dc1", func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 })
		}},
		"no post-quantum key exchange": {"add X25519MLKEM768 to its tls_ecdh_curves", func(t *testing.T, followed bool) error {
			from := strict(client)
			from.InternalRPC.RequirePostQuantum = true
			curves := after(followed, []tls.CurveID{tls.CurveP256, tls.X25519MLKEM768}, []tls.CurveID{tls.CurveP256})
			return dial(t, from, strict(server), "dc1", func(c *tls.Config) { c.CurvePreferences = curves })
		}},
		"the CA of another datacenter": {"if that datacenter's CA is yours, add it to ca_file here", func(t *testing.T, followed bool) error {
			from := rpcConfig(after(followed, slices.Concat(ca.Cert, otherCA.Cert), ca.Cert), server, true, true, true)
			return dial(t, from, strict(mustIssue(t, otherCA, RoleServer, "dc2")), "dc2", func(*tls.Config) {})
		}},
		"no CA": {"set ca_file or ca_path here", func(t *testing.T, followed bool) error {
			return judge(t, rpcConfig(after(followed, ca.Cert, nil), nil, false, false, false), server.Cert).Outgoing
		}},
		"a service": {"give it a certificate of its own (tls cert create)", func(t *testing.T, followed bool) error {
			return judge(t, strict(server), after(followed, client.Cert, service)).Incoming
		}},
		"auto_encrypt": {"give it a certificate of its own (tls cert create)", func(t *testing.T, followed bool) error {
			return judge(t, strict(client), after(followed, server, issuedByCluster(t, ca, true)).Cert).Outgoing
		}},
		"an API with auto_encrypt": {"tls.https.key_file on it (lictor tls cert create -client)", func(t *testing.T, followed bool) error {
			return judgeAPI(t, true, after(followed, client, issuedByCluster(t, otherCA, true)))
		}},
		"an API that only servers can verify": {"run the command on a server", func(t *testing.T, followed bool) error {
			return judgeAPI(t, followed, issuedByCluster(t, otherCA, false))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			err := row.attempt(t, false)
			if err == nil {
				t.Fatal("the attempt has succeeded")
			}
			if d := mustNew(t, strict(client)).Diagnose(err, Outgoing); !strings.Contains(d.Fix, row.advice) {
				t.Errorf("got %s, want the advice %q", d, row.advice)
			}
			if err := row.attempt(t, true); err != nil {
				t.Errorf("after following the advice: %v", err)
			}
		})
	}
}

// after returns what the operator has after following an advice, or before.
func after[T any](followed bool, advised, before T) T {
	if followed {
		return advised
	}
	return before
}
