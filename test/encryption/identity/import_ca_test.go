package identity

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// A cluster whose certificates were made by hand gives its CA to the servers. Then operators
// can make join tokens, on servers only.
func TestImportCAAndManageJoinTokens(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 10})
	harness.Must(t, err)
	s1, s2, c1 := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")
	for _, a := range []*harness.Agent{s1, s2, c1} {
		kind := tlsutil.RoleServer
		if a == c1 {
			kind = tlsutil.RoleClient
		}
		cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: kind, Datacenter: "dc1", Domain: "consul", Days: 5})
		harness.Must(t, err)
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": ca.Cert, "cert.pem": cert.Cert, "key.pem": cert.Key}))
		settings := harness.Keys{"encrypt": harness.GossipKey}
		if kind == tlsutil.RoleServer {
			settings["bootstrap_expect"] = 2
		}
		harness.Configure(t, a, harness.TLSFiles, harness.VerifyKeys(true, true, true), settings)
		harness.Must(t, a.Start())
	}
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "a leader", func() error { _, err := c1.Do("PUT", "/v1/kv/x", nil); return err })

	caFile, keyFile := filepath.Join(c.Dir, "ca.pem"), filepath.Join(c.Dir, "ca-key.pem")
	harness.Must(t, os.WriteFile(caFile, ca.Cert, 0o600))
	harness.Must(t, os.WriteFile(keyFile, ca.Key, 0o600))
	run := func(on *harness.Agent, command string, args ...string) harness.Result {
		t.Helper()
		all := append(strings.Fields(command), "-http-addr="+on.Addr(harness.HTTPPort))
		r, err := on.CLI(c.Dir, append(all, args...)...)
		harness.Must(t, err)
		return r
	}

	// The agents do not trust the CA that the first leader has made.
	if r := run(s1, "join-token create"); r.Code == 0 || !strings.Contains(r.Stderr, "trust") {
		t.Errorf("a token before the CA is trusted: %+v", r)
	}
	if r := run(c1, "authority import", caFile, keyFile); r.Code == 0 || !strings.Contains(r.Stderr, "on a server") {
		t.Errorf("an import on a client agent: %+v", r)
	}
	if r := run(s2, "authority import", caFile, keyFile); r.Code != 0 {
		t.Fatalf("import: %+v", r)
	}
	for _, s := range []*harness.Agent{s1, s2} { // s1 gets the key from s2
		harness.Await(t, s.Name+" to have the key of the CA", func() error {
			b, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "ca-key.pem"))
			if err == nil && !strings.Contains(string(b), string(ca.Key)) {
				err = fmt.Errorf("it has another CA")
			}
			return err
		})
	}

	for _, s := range []*harness.Agent{s1, s2} {
		r := run(s, "join-token create")
		token, err := authority.ParseJoinToken(r.Stdout)
		if r.Code != 0 || err != nil || !strings.Contains(r.Stderr, "-retry-join=") || strings.Count(r.Stdout, "\n") != 1 {
			t.Fatalf("create on %s: %+v, %v", s.Name, r, err)
		}
		if r := run(s, "join-token list"); !strings.Contains(r.Stdout, token.ID+"  open ") {
			t.Errorf("list: %+v", r)
		}
		if r := run(s, "join-token revoke", token.ID); r.Code != 0 {
			t.Errorf("revoke: %+v", r)
		}
		if r := run(s, "join-token list"); !strings.Contains(r.Stdout, token.ID+"  revoked ") {
			t.Errorf("list after revoke: %+v", r)
		}
	}
	if r := run(s1, "join-token revoke", "00"); r.Code == 0 || !strings.Contains(r.Stderr, "There is no join token") {
		t.Errorf("revoke of no token: %+v", r)
	}
	for _, command := range []string{"join-token create", "join-token list"} {
		if r := run(c1, command); r.Code == 0 || !strings.Contains(r.Stderr, "Send the request to a server") {
			t.Errorf("%s on a client agent: %+v", command, r)
		}
	}
	// An agent with an issued certificate works beside those with copied ones.
	c2 := c.AddClient("c2")
	harness.Must(t, c2.Start("-join-token="+strings.TrimSpace(run(s1, "join-token create").Stdout)))
	harness.Await(t, "an RPC of the new agent", c2.RPC)
	harness.Must(t, c1.RPC())

	for _, a := range []*harness.Agent{s1, c1} {
		harness.Await(t, "the reports of all agents on "+a.Name, func() error {
			if r := run(a, "authority status"); !strings.Contains(r.Stdout, "CA for new certificates: 4 of 4") || !strings.Contains(r.Stdout, "by hand      3 ") || !strings.Contains(r.Stdout, "issued       1 ") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}

	// The private key is in one file of each server, and nowhere else.
	secrets := canaries{}
	secrets.addKey(t, "the CA's key", ca.Key)
	for _, a := range []*harness.Agent{s1, s2, c1, c2} {
		secrets.in(t, a.Name+"'s log", a.Log().String())
		secrets.inFolder(t, a.DataDir(), func(path string) bool { return a.Server && filepath.Base(path) == "ca-key.pem" })
	}
}
