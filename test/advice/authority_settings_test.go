package advice

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"filippo.io/age"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// lictor validate complains about a configuration, and is content after the change that it asks for.
func TestAdviceOfValidate(t *testing.T) {
	t.Parallel()
	c, ca := harness.New(t, t.TempDir()), harness.MustCA(t, "CA")
	const (
		autoConfig = `ca_file = "ca.pem", retry_join = ["127.0.0.1"], auto_config { enabled = true }`
		authorizes = `server = true, auto_config { authorization { enabled = true, static { jwks_url = "https://127.0.0.1/keys" } } }`
		backup     = `server = true, backup { s3 { bucket = "backups", region = "r", endpoint = "http://192.0.2.1" } }`
		recipient  = `"age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"`
	)
	certificate := map[string]string{"cert_file": `"cert.pem"`, "key_file": `"key.pem"`}
	for i, tc := range []struct {
		config, text string
		prefix       string            // of the settings
		set          map[string]string // each name stands in the message
	}{
		{autoConfig, "needs a token", "", map[string]string{"auto_config.intro_token_file": `"token"`}},
		{autoConfig, "needs a token", "", map[string]string{"auto_config.intro_token": `"a.b.c"`}},
		{autoConfig + `, join_token_file = "token"`, "remove one of them", "", map[string]string{"auto_config.enabled": "false"}},
		{authorizes, "any token from this issuer", "auto_config.authorization.static.", map[string]string{"bound_audiences": `["dc1"]`}},
		{authorizes, "this server has no certificate", "", certificate},
		{`server = true, auto_encrypt { allow_tls = true }`, "this server has no certificate", "", certificate},
		{`server = true, acl { default_policy = "deny" }`, "would permit everything", "acl.", map[string]string{"enabled": "true"}},
		{`server = true, acl { default_policy = "deny" }`, "to run without access control", "acl.", map[string]string{"enabled": "false"}},
		{backup, "cross the network in plaintext", "", map[string]string{"backup.encrypt_to": recipient}},
	} {
		t.Run(tc.text, func(t *testing.T) {
			a := addConsole(t, c, fmt.Sprint("c", i))
			harness.PutTLSFiles(t, a.Agent, harness.Issue(t, ca, "server.dc1.consul"), ca)
			a.put("token", []byte("a.b.c"))
			a.put("consul.d/base.hcl", fmt.Appendf(nil, "data_dir = %q, bind_addr = %q, %s", a.DataDir(), a.IP, tc.config))
			message := a.says("validate consul.d", tc.text)
			for name, value := range tc.set {
				a.adds(tc.prefix + advised(t, message, name) + " = " + value)
			}
			if output := a.runs("validate consul.d"); strings.Contains(output, tc.text) {
				t.Error(output)
			}
		})
	}
}

// issuingConsole starts a strict server with a certificate from ca. Its client is not started, and has only the CA.
func issuingConsole(t *testing.T, ca *harness.CA, settings ...harness.Keys) (server, client console) {
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	gossip := harness.Keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem"}
	server = addConsole(t, c, "s1", append(settings, gossip, harness.TLSFiles, harness.VerifyKeys(true, true, true))...)
	harness.PutTLSFiles(t, server.Agent, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
	server.restart()
	return server, server.addIssuedClient("c1")
}

func (on console) addIssuedClient(name string) console {
	a := addConsole(on.t, on.c, name, harness.VerifyKeys(false, true, true), harness.Keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem"})
	a.put("ca.pem", on.read("ca.pem"))
	return a
}

func TestAdviceForAutoConfig(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	key := tokentest.NewKey(t)
	s, client := issuingConsole(t, harness.MustCA(t, "CA"))
	client.adds("auto_config.enabled = true")
	client.adds(fmt.Sprintf("auto_config.intro_token = %q", tokentest.Sign(t, "ES256", tokentest.NewKey(t), tokentest.Valid("c1", nil))))
	harness.Must(t, client.Launch())
	s.adds(advised(t, client.logs("does not serve configuration"), `set (\S+ = true) on all servers`))
	s.adds(fmt.Sprintf("auto_config.authorization.static.jwt_validation_pub_keys = [%q]", tokentest.PublicPEM(t, key)))
	s.adds(`auto_config.authorization.static.claim_mappings.sub = "node"`)
	s.restart()
	s.writes()

	client.Kill()
	harness.Must(t, client.Launch())
	setting := advised(t, client.logs("Get a new token from your token issuer"), `or (\S+) to it`)
	client.adds(fmt.Sprintf("%s = %q", setting, tokentest.Sign(t, "ES256", key, tokentest.Valid("c1", nil))))
	client.restart()
	client.writes()

	const anyName = "An intro token of auto_config, which works for any name"
	client.Kill()
	setting = advised(t, s.says("evict -yes c1", anyName), `add a rule with \$\{node\} to (\w+)`)
	s.adds("auto_config.authorization.static." + setting + ` = ["value.node == \"${node}\""]`)
	s.restart()
	s.stopsSaying("evict -yes c1", anyName)
}

func TestAdviceForAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	s, client := issuingConsole(t, ca, harness.Keys{"auto_encrypt": harness.Keys{"allow_tls": true}})
	client.adds("auto_encrypt.tls = true")
	client.adds("ports.https = 8501")
	names := client.adds(`auto_encrypt.dns_san = ["server.dc1.consul"]`)
	client.restart()
	client.writes()

	twin := s.addIssuedClient("c2")
	twin.adds("auto_encrypt.tls = true")
	twin.Set(harness.Keys{"node_name": client.Name})
	harness.Must(t, twin.Launch())
	twin.Set(harness.Keys{advised(t, twin.logs("belongs to the live member"), `choose another (\w+)`): twin.Name})
	twin.restart()
	twin.writes()

	const unverified = "callers cannot verify the agent"
	message := s.says("encryption status", unverified)
	harness.PutTLSFiles(t, client.Agent, harness.Issue(t, ca, "client.dc1.consul", "localhost"), ca)
	client.put(names, nil)
	client.adds(advised(t, message, `set (\S+) and`) + ` = "cert.pem"`)
	client.adds(advised(t, message, `and (\S+) there`) + ` = "key.pem"`)
	client.restart()
	s.stopsSaying("encryption status", unverified)
	s.stopsSaying("encryption verify", unverified)

	s.runs("authority revoke c2")
	twin.Kill()
	harness.Must(t, os.RemoveAll(twin.DataDir()))
	harness.Must(t, twin.Launch())
	twin.Set(harness.Keys{advised(t, twin.logs("this node's certificates were revoked"), `give it another (\w+)`): "renamed"})
	twin.restart()
	twin.writes()
}

// With auto_encrypt, an ACL token that the evicted machine knows would get it a new certificate.
func TestAdviceForTokensOfAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const root, shared = " -token=" + harness.RootToken, "22222222-2222-2222-2222-222222222222"
	s, client := issuingConsole(t, harness.MustCA(t, "CA"), harness.Keys{
		"auto_encrypt": harness.Keys{"allow_tls": true},
		"acl":          harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken}},
	})
	s.put("nodes.hcl", []byte(`node_prefix "" { policy = "write" }`))
	s.runs("acl policy create -name=nodes -rules=@nodes.hcl" + root)
	accessor := advised(t, s.runs("acl token create -policy-name=nodes -secret="+shared+root), `AccessorID: (\S+)`)
	stolen := s.addIssuedClient("c2")
	for _, a := range []console{client, stolen} {
		a.adds("auto_encrypt.tls = true")
		a.adds("acl.enabled = true")
		harness.Must(t, a.Launch())
		a.adds(fmt.Sprintf("%s = %q", advised(t, a.logs("to a token that can write its node"), `set (\S+) on that agent`), shared))
		a.restart()
		a.runs("kv put" + root + " key")
	}
	stolen.Kill()

	const evict = "evict -yes" + root + " c2"
	message := s.says(evict, "First give the other holders new tokens")
	s.runs("acl token create -node-identity=c1:dc1 -token-sink-file=own" + root)
	client.put("own", s.read("own"))
	client.runs(client.command(message, "acl set-agent-token") + root + " agent @own")
	s.runs(s.command(message, "acl token delete") + root + " -accessor-id=" + accessor)

	s.runs("acl token update -accessor-id=anonymous -policy-name=nodes" + root)
	s.says(evict, "Then remove that permission from the anonymous token")
	s.put("read.hcl", []byte(`node_prefix "" { policy = "read" }`))
	s.runs("acl policy create -name=read -rules=@read.hcl" + root)
	s.runs("acl token update -accessor-id=anonymous -policy-name=read" + root)
	s.says(evict, "only the new gossip key")
	client.restart()
	client.runs("kv put" + root + " key")
}

// The evicted server knows an unused join token and the secret in the configuration. The operator closes each way that health asks for.
func TestAdviceForWaysIn(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	root := " -token=" + harness.RootToken
	s, stolen := addConsole(t, c, "s1", harness.LongLease), addConsole(t, c, "s2", harness.LongLease)
	s.Alone = true
	s.adds("acl.enabled = true")
	stolen.adds("acl.enabled = true")
	initial := s.adds(`acl.tokens.initial_management = "` + harness.RootToken + `"`)
	s.restart("-authority")
	stolen.restart("-join-token=" + strings.Fields(s.runs("join-token create -server" + root))[0])
	harness.AwaitVoters(t, s.Agent, 2)

	const setting = "The secret in acl.tokens.initial_management"
	old := advised(t, s.says("evict -yes"+root+" s2", setting+", for which each new leader creates a token. Remove that setting"), `[0-9a-f-]{36}`)
	stolen.Kill()
	s.says("health"+root, "Close each one that lictor evict listed")
	s.put(initial, nil)
	s.restart()
	secret := advised(t, s.runs("acl token clone -accessor-id="+old+root), `SecretID: (\S+)`)
	root = " -token=" + secret
	s.runs("acl token delete -accessor-id=" + old + root)
	s.runs("evict -yes" + root + " s2")
	s.runs("health" + root)
}

func TestAdviceForConfiguredCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.runs("tls ca create")
	s.adds(fmt.Sprintf("connect.ca_config.root_cert = %q", s.read("consul-agent-ca.pem")))
	s.adds(fmt.Sprintf("connect.ca_config.private_key = %q", s.read("consul-agent-ca-key.pem")))
	s.restart()
	const unused = "connect.ca_config.root_cert has no effect"
	s.runs(s.command(s.logs(unused), "authority import") + " consul-agent-ca.pem consul-agent-ca-key.pem")
	mark := s.Log().Mark()
	s.restart()
	s.admit("c1")
	if log := s.Log().Since(mark); strings.Contains(log, unused) {
		t.Errorf("the warning stays:\n%s", log)
	}
}

func TestAdviceForEncryptedBackups(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	expect.NotApproved(t, "the encryption of age")
	//lint:ignore SA1019 operators have such keys
	identity, err := age.GenerateX25519Identity()
	harness.Must(t, err)
	s := addConsole(t, harness.NewChecked(t), "s1")
	s.adds(fmt.Sprintf("backup.path = %q", t.TempDir()))
	s.adds(fmt.Sprintf("backup.encrypt_to = %q", identity.Recipient()))
	s.restart()
	s.put("identity", []byte(identity.String()))
	flag := advised(t, s.says("snapshot restore latest", "it is encrypted"), `with (\S+)=FILE`)
	s.runs("snapshot restore -yes " + flag + "=identity latest")
	s.says(s.command(s.says("secure -yes", "The encrypted backups will include the key"), "snapshot list"), ".age")
}
