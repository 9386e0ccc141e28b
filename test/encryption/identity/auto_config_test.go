package identity

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/trust/authority"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// autoConfigServer configures a strict server whose certificate was made by hand. It gives their
// configuration to client agents with a token that key has signed.
func autoConfigServer(t *testing.T, s *harness.Agent, ca *harness.CA, publicKey string) {
	t.Helper()
	harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true}, harness.TLSFiles,
		harness.VerifyKeys(true, true, true), harness.Keys{"auto_config": harness.Keys{"authorization": harness.Keys{
			"enabled": true, "static": harness.Keys{
				"jwt_validation_pub_keys": []string{publicKey}, "jwt_supported_algs": []string{"ES256"},
				"bound_issuer": "vault", "bound_audiences": []string{"dc1"},
				"claim_mappings": harness.Keys{"sub": "node_name"}, "claim_assertions": []string{`value.node_name == "${node}"`},
			},
		}}})
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
}

// autoConfigClient configures a client that has only the CA, a token and the addresses of servers.
func autoConfigClient(t *testing.T, a *harness.Agent, ca *harness.CA, token string, servers ...string) {
	t.Helper()
	harness.Configure(t, a, harness.Keys{"ca_file": "ca.pem", "auto_config": harness.Keys{"enabled": true, "server_addresses": servers}})
	harness.PutTLSFiles(t, a, nil, ca)
	a.Env("CONSUL_INTRO_TOKEN=" + token)
}

// Existing configurations with auto_config: a client agent has the CA of the servers and a token,
// and gets everything else. Later it starts without the token and without the servers, and renews
// its certificate.
func TestAutoConfig(t *testing.T) {
	t.Parallel()
	key, ca := tokentest.NewKey(t), harness.MustCA(t, "Consul Agent CA")
	c := harness.NewChecked(t)
	s, a := c.AddServer("s1"), c.AddClient("c1")
	autoConfigServer(t, s, ca, tokentest.PublicPEM(t, key))
	token := tokentest.Sign(t, "ES256", key, tokentest.Valid("c1", nil))
	stanza := harness.Keys{"enabled": true, "intro_token_file": "token", "server_addresses": []string{s.IP + ":8300"},
		"dns_sans": []string{"c1.example.com"}}
	harness.Configure(t, a, harness.Keys{"ca_file": "ca.pem", "auto_config": stanza})
	harness.PutTLSFiles(t, a, nil, ca)
	harness.Must(t, a.Put(map[string][]byte{"token": []byte(token + "\n")}))

	harness.Must(t, a.Launch())
	harness.WantLog(t, a, 0, "The request to the server at .* failed")
	harness.Must(t, s.Start())
	harness.Must(t, a.Ready())
	harness.WantLog(t, a, 0, `==> Got the configuration of datacenter dc1 from the servers \(auto_config\), for client c1`)
	strict(t, a)
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "a call of the client", a.RPC)
	harness.WantLog(t, s, 0, `an agent joins with a token of a third party \(auto_config\): node=c1`)

	file := func(name string) string { return filepath.Join(a.DataDir(), "authority", name) }
	if info, err := os.Stat(file("member.json")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the configuration from the servers: %v, %v", info, err)
	}

	// Without the token and without a server.
	harness.Must(t, os.Remove(filepath.Join(a.Dir, "token")))
	for _, agent := range []*harness.Agent{a, s} {
		agent.Kill() // a client that leaves takes four seconds
	}
	mark := a.Log().Mark()
	a.Alone = true
	harness.Must(t, a.Start())
	harness.WantLog(t, a, mark, "Gossip encrypt: true, RPC-TLS: true, TLS-Incoming: true")
	if text := a.Log().Since(mark); strings.Contains(text, "Asking") {
		t.Errorf("after the restart:\n%s", text)
	}
	harness.Must(t, s.Start())
	harness.Await(t, "a call after the restart", a.RPC)

	// With a certificate that has expired while the agent was off.
	a.Kill()
	expire(t, s, file("member.pem"), "c1.example.com")
	harness.Must(t, a.Start())
	harness.WantLog(t, a, mark, "This agent's certificate expired at .* Renewing it")
	harness.Await(t, "a call with the renewed certificate", a.RPC)
	renewed, err := os.ReadFile(file("member.pem"))
	harness.Must(t, err)
	certs, err := tlsutil.ParseCertificates(renewed)
	harness.Must(t, err)
	if err := certs[0].VerifyHostname("c1.example.com"); err != nil || time.Until(certs[0].NotAfter) < time.Hour {
		t.Errorf("the renewed certificate ends at %s: %v", certs[0].NotAfter, err)
	}

	// With one that expired too long ago, it needs a token again.
	for _, agent := range []*harness.Agent{a, s} {
		agent.Kill() // a client that leaves takes four seconds
	}
	expire(t, s, file("member.pem"), "c1.example.com")
	s.Set(harness.Keys{"authority": harness.Keys{"renew_expired_for": "1ms"}})
	harness.Must(t, s.Start())
	harness.Must(t, a.Launch())
	if code, err := a.Wait(); code != 1 || err != nil {
		t.Errorf("without a token: exit status %d, %v", code, err)
	}
	harness.WantLog(t, a, mark, "==> read the intro token \\(auto_config\\): open token: no such file")
	a.Env("CONSUL_INTRO_TOKEN=" + token)
	harness.Must(t, a.Start())
	harness.Await(t, "a call with the second configuration", a.RPC)

	for _, agent := range []*harness.Agent{a, s} {
		for part := range strings.SplitSeq(token, ".") {
			if strings.Contains(agent.Log().Since(0), part) {
				t.Errorf("%s has logged a part of the token", agent.Name)
			}
		}
	}
}

// expire replaces the certificate of the client agent c1 by one that has expired, and returns its
// key. names are additional names in the certificate.
func expire(t *testing.T, s *harness.Agent, file string, names ...string) (key []byte) {
	t.Helper()
	own := authority.New(s.DataDir(), "")
	ca, err := own.LoadOrCreate()
	harness.Must(t, err)
	key, request, err := tlsutil.NewRequest()
	harness.Must(t, err)
	pub, err := tlsutil.RequestedKey(request)
	harness.Must(t, err)
	old, err := own.Issue(ca, pub, authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Node: "c1", DNSNames: names}, time.Second)
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(file, append(old, key...), 0o600))
	time.Sleep(time.Second) // real time: the lifetime of the certificate
	return key
}

// The server's certificate is for its host name. Only verify_server_hostname makes a client refuse it, at first and at a renewal.
func TestAutoConfigFollowsVerifyServerHostname(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	key, ca := tokentest.NewKey(t), harness.MustCA(t, "Company CA")
	c := harness.New(t, t.TempDir())
	s, a, careful := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("careful")
	autoConfigServer(t, s, ca, tokentest.PublicPEM(t, key))
	s.Set(harness.VerifyKeys(true, true, false))
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "registry1.example.com"), ca)
	for _, client := range []*harness.Agent{a, careful} {
		autoConfigClient(t, client, ca, tokentest.Sign(t, "ES256", key, tokentest.Valid(client.Name, nil)), s.IP)
	}
	harness.Must(t, s.Start())
	harness.Must(t, a.Start())
	harness.Await(t, "a call of the client", a.RPC)

	a.Kill()
	expire(t, s, filepath.Join(a.DataDir(), "authority", "member.pem"))
	harness.Must(t, a.Start())
	harness.Await(t, "a call with the renewed certificate", a.RPC)

	careful.Set(harness.Keys{"verify_server_hostname": true})
	harness.Must(t, careful.Launch())
	harness.WantLog(t, careful, 0, "The request to the server at .* failed: TLS handshake.*server.dc1.consul")
}

// Agents with a bad token get nothing. Both ends say why.
func TestAutoConfigRefuses(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	key, ca := tokentest.NewKey(t), harness.MustCA(t, "Consul Agent CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	autoConfigServer(t, s, ca, tokentest.PublicPEM(t, key))
	harness.Must(t, s.Start())
	harness.AwaitLeader(t, s)
	client := func(name, token string, ca *harness.CA) *harness.Agent {
		a := c.AddClient(name)
		autoConfigClient(t, a, ca, token, s.IP)
		harness.Must(t, a.Launch())
		return a
	}
	thief := client("thief", tokentest.Sign(t, "ES256", key, tokentest.Valid("web", nil)), ca)
	if code, err := thief.Wait(); code != 1 || err != nil {
		t.Errorf("with the token of another node: exit status %d, %v", code, err)
	}
	harness.WantLog(t, thief, 0, "is not accepted, because assertion 1 in claim_assertions is not true for a node with this name")
	harness.WantLog(t, s, 0,
		"refused an agent that wants to join with auto_config: from="+thief.IP+".*not accepted, because assertion 1.*node=thief")

	// An agent tells its token only to the servers of its CA.
	careful := client("careful", tokentest.Sign(t, "ES256", key, tokentest.Valid("careful", nil)), harness.MustCA(t, "Another CA"))
	harness.WantLog(t, careful, 0, "The request to the server at .* failed: TLS handshake")
	if _, err := careful.Stop(syscall.SIGTERM); err != nil {
		t.Error(err)
	}
}

// After the eviction of a server, the operator deletes all ACL tokens. A client replaces the one from auto_config, whether it runs or not.
func TestAutoConfigReplacesDeletedToken(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	key, ca := tokentest.NewKey(t), harness.MustCA(t, "Consul Agent CA")
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	s, a := c.AddServer("s1"), c.AddClient("c1")
	autoConfigServer(t, s, ca, tokentest.PublicPEM(t, key))
	s.Set(harness.Keys{"acl": harness.Keys{
		"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken, "agent": harness.RootToken},
	}})
	settings := harness.Keys{"ca_file": "ca.pem", "auto_config": harness.Keys{"enabled": true, "server_addresses": []string{s.IP}}}
	harness.Configure(t, a, settings)
	harness.PutTLSFiles(t, a, nil, ca)
	a.Env("CONSUL_INTRO_TOKEN=" + tokentest.Sign(t, "ES256", key, tokentest.Valid("c1", nil)))
	harness.Must(t, s.Start())
	harness.AwaitLeader(t, s)
	harness.Must(t, a.Start())

	deleteToken := func() {
		t.Helper()
		type token struct{ AccessorID, Description string }
		var tokens []token
		body, err := s.Get("/v1/acl/tokens")
		harness.Must(t, err)
		harness.Must(t, json.Unmarshal(body, &tokens))
		tokens = slices.DeleteFunc(tokens, func(t token) bool { return !strings.Contains(t.Description, "c1") })
		if len(tokens) != 1 {
			t.Fatalf("the tokens of c1 are %v, want one", tokens)
		}
		_, err = s.Do("DELETE", "/v1/acl/token/"+tokens[0].AccessorID, nil)
		harness.Must(t, err)
	}
	awaitRack := func(rack string) {
		t.Helper()
		harness.Await(t, "c1 to write its node", func() error {
			node, err := s.Get("/v1/catalog/node/c1")
			if err == nil && !strings.Contains(string(node), rack) {
				err = fmt.Errorf("%s", node)
			}
			return err
		})
	}
	setRack := func(rack string) {
		harness.Configure(t, a, settings, harness.Keys{"node_meta": harness.Keys{"rack": rack}})
	}

	deleteToken()
	setRack("while-running")
	harness.Must(t, a.Signal(syscall.SIGHUP))
	awaitRack("while-running")

	a.Kill()
	deleteToken()
	setRack("while-down")
	a.Env("CONSUL_INTRO_TOKEN=expired")
	harness.Must(t, a.Start())
	awaitRack("while-down")
}
