package config

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lictor/tlsutil"
)

const memberJSON = `{
  "node_name": "terrier", "datacenter": "dc7", "domain": "example",
  "encrypt": "cg8StVXbQJ0gPvMd9o7yrg==", "encrypt_verify_incoming": true, "encrypt_verify_outgoing": true,
  "tls": {
    "defaults": {"ca_file": "roots.pem", "cert_file": "member.pem", "key_file": "member.pem"},
    "internal_rpc": {"verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true}
  },
  "retry_join": ["10.0.0.1"],
  "bootstrap_expect": 1
}`

// memberDir returns a data directory with the membership file text.
func memberDir(t *testing.T, text string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "authority"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(MembershipFile(dir), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// A member needs only its data directory. The names of the certificates follow it to another
// place.
func TestMemberNeedsOnlyItsDataDir(t *testing.T) {
	dir := memberDir(t, memberJSON)
	c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-server")
	if err != nil {
		t.Fatal(err)
	}
	in := func(name string) string { return filepath.Join(dir, "authority", name) }
	want := tlsutil.Stanza{CAFile: in("roots.pem"), CertFile: in("member.pem"), KeyFile: in("member.pem"), MinVersion: "TLSv1_2",
		VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true}
	if got := c.TLS.InternalRPC; fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%+v, want %+v", got, want)
	}
	if own, err := loadArgs(t, testEnv(), "-data-dir", dir, "-encrypt="); err != nil || own.Gossip.Encrypt.Empty() {
		t.Errorf("an empty key replaces that of the cluster: %v", err)
	}
	if c.Node.Name != "terrier" || c.Node.Datacenter != "dc7" || c.Node.Domain != "example" || c.Gossip.Encrypt.Empty() || !c.Server.Bootstrap || !slices.Equal(c.Join.RetryLAN, []string{"10.0.0.1"}) {
		t.Errorf("%+v %+v %+v", c.Node, c.Join, c.Server)
	}
	if c.Member.File != MembershipFile(dir) || c.Member.Wanted() || len(c.Warnings) > 0 {
		t.Errorf("%+v, warnings %q", c.Member, c.Warnings)
	}
}

// What the user sets takes precedence over the membership file: lists are not joined, and
// files that belong together are not mixed.
func TestUserSettingsReplaceTheMembership(t *testing.T) {
	dir := memberDir(t, memberJSON)
	for _, text := range []string{
		`{"retry_join":["10.0.0.9"],"ca_path":"ca","cert_file":"c","key_file":"k","verify_incoming":false,"encrypt_verify_outgoing":false}`,
		`{"retry_join":["10.0.0.9"],"tls":{"defaults":{"ca_path":"ca","cert_file":"c","key_file":"k","verify_incoming":false}},"encrypt_verify_outgoing":false}`,
	} {
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
		if err != nil {
			t.Fatal(err)
		}
		want := tlsutil.Stanza{CAPath: "ca", CertFile: "c", KeyFile: "k", MinVersion: "TLSv1_2", VerifyOutgoing: true, VerifyServerHostname: true}
		if got := c.TLS.InternalRPC; fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s:\n%+v, want\n%+v", text, got, want)
		}
		if !slices.Equal(c.Join.RetryLAN, []string{"10.0.0.9"}) || c.Gossip.VerifyOutgoing || !c.Gossip.VerifyIncoming {
			t.Errorf("%s: %+v %+v", text, c.Join, c.Gossip)
		}
	}
	c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-node=bulldog", "-retry-join=10.0.0.8")
	if err != nil || c.Node.Name != "bulldog" || !slices.Equal(c.Join.RetryLAN, []string{"10.0.0.8"}) {
		t.Errorf("%+v, %v", c, err)
	}
}

// The user's certificate names no role. The one from the cluster replaces it for internal RPC, and HTTPS keeps
// what programs know.
func TestCertificateWithoutRoleIsReplaced(t *testing.T) {
	dir := memberDir(t, `{"cluster_certificate": true, `+memberJSON[1:])
	member := filepath.Join(dir, "authority", "member.pem")
	for text, outdated := range map[string]bool{
		`{"ca_file":"ca","cert_file":"c","key_file":"k"}`:                                       true,
		`{"tls":{"defaults":{"ca_file":"ca"},"internal_rpc":{"cert_file":"c","key_file":"k"}}}`: true,
		`{"ca_file":"ca","tls":{"https":{"cert_file":"c","key_file":"k"}}}`:                     false,
	} {
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
		if err != nil {
			t.Fatal(err)
		}
		if rpc := c.TLS.InternalRPC; rpc.CertFile != member || rpc.KeyFile != member || rpc.CAFile != "ca" {
			t.Errorf("%s: RPC has %+v", text, rpc)
		}
		if !strings.Contains(text, "internal_rpc") && c.TLS.HTTPS.CertFile != "c" {
			t.Errorf("%s: HTTPS has %+v", text, c.TLS.HTTPS)
		}
		if said := strings.Join(c.Outdated, "\n"); strings.Contains(said, "cert_file names no role") != outdated {
			t.Errorf("%s: it says %q", text, said)
		}
	}
}

// The agent updates its membership file when it renews its certificate, or gets a new gossip key. A reload after that
// reports no change, and does not ask for a restart.
func TestReloadAfterRenewal(t *testing.T) {
	dir := memberDir(t, memberJSON)
	read := func() *Config {
		t.Helper()
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-server")
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	old := read()
	renewed := strings.NewReplacer("10.0.0.1", "10.0.0.2", "cg8S", "AAAA").Replace(memberJSON)
	if err := os.WriteFile(MembershipFile(dir), []byte(renewed), 0o600); err != nil {
		t.Fatal(err)
	}
	c, changed, restart, err := Reloaded(old, read())
	if err != nil || len(changed)+len(restart) > 0 || !slices.Equal(c.Join.RetryLAN, []string{"10.0.0.2"}) {
		t.Errorf("changed %q, restart %q, %v", changed, restart, err)
	}
	if _, changed, restart, err = Reloaded(c, read()); err != nil || len(changed)+len(restart) > 0 {
		t.Errorf("again: changed %q, restart %q, %v", changed, restart, err)
	}
	own, err := loadArgs(t, testEnv(), "-data-dir", dir, "-server", "-encrypt=BBBBtVXbQJ0gPvMd9o7yrg==")
	if err != nil {
		t.Fatal(err)
	}
	if _, changed, _, err = Reloaded(c, own); err != nil || !slices.Equal(changed, []string{"encrypt"}) {
		t.Errorf("with the operator's own key: changed %q, %v", changed, err)
	}
}

// After the cluster has gone back to plaintext, the rest of the membership file is no reason for a restart.
func TestReloadOfAFormerMember(t *testing.T) {
	dir := memberDir(t, "{}")
	old, err := loadArgs(t, testEnv(), "-data-dir", dir)
	if err != nil {
		t.Fatal(err)
	}
	const rest = `{"datacenter":"dc1","domain":"consul","retry_join":["10.0.0.1"],"cluster_step":"plain"}`
	if err := os.WriteFile(MembershipFile(dir), []byte(rest), 0o600); err != nil {
		t.Fatal(err)
	}
	next, err := old.Follow()
	if err != nil {
		t.Fatal(err)
	}
	if _, changed, restart, err := Reloaded(old, next); err != nil || len(changed)+len(restart) > 0 {
		t.Errorf("changed %q, restart %q, %v", changed, restart, err)
	}
}

func TestMembershipOfAnotherCluster(t *testing.T) {
	dir := memberDir(t, memberJSON)
	_, err := loadArgs(t, testEnv(), "-data-dir", dir, "-datacenter=dc1", "-domain=example.")
	if err == nil || !strings.Contains(err.Error(), `flag -datacenter: key "datacenter" is "dc1", but this agent is a member of a cluster whose datacenter is "dc7"`) ||
		strings.Contains(err.Error(), "domain is") {
		t.Errorf("%v", err)
	}
}

// The file is for this agent alone. A half-written one is an error, which does not contain the
// gossip key.
func TestMembershipFileIsReadWithCare(t *testing.T) {
	dir := memberDir(t, memberJSON)
	e := testEnv()
	e.mayBeOtherMachine, e.membership = true, membershipIgnored
	c, err := loadArgs(t, e, "-data-dir", dir)
	if err != nil || c.Member.File != "" || c.Node.Datacenter != "dc1" {
		t.Errorf("for another machine: %+v, %v", c, err)
	}
	if c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-dev"); err != nil || c.Member.File != "" {
		t.Errorf("-dev: %+v, %v", c, err)
	}
	for _, key := range []string{`"enable_script_checks": true`, `"Checks": []`} {
		dir := memberDir(t, `{`+key+`, `+memberJSON[1:])
		if _, err := loadArgs(t, testEnv(), "-data-dir", dir); err == nil || !strings.Contains(err.Error(), "is not allowed in this file") {
			t.Errorf("%s: %v", key, err)
		}
	}
	half := memberDir(t, memberJSON[:100])
	if _, err := loadArgs(t, testEnv(), "-data-dir", half); err == nil || !strings.Contains(err.Error(), MembershipFile(half)) || strings.Contains(err.Error(), "cg8St") {
		t.Errorf("%v", err)
	}
}

// The access control from the servers counts like the rest of the membership: the user's settings win, and the file can set nothing else.
func TestMemberHasAccessControlOfItsServers(t *testing.T) {
	load := func(text string, args ...string) (*Config, error) {
		dir := memberDir(t, memberJSON)
		if err := os.WriteFile(filepath.Join(dir, "authority", accessFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return loadArgs(t, testEnv(), append(args, "-data-dir", dir)...)
	}
	const given = `{"primary_datacenter": "dc1", "acl": {"enabled": true, "down_policy": "deny", "tokens": {"agent": "CANARY"}}}`
	c, err := load(given)
	if err != nil || !c.ACL.Enabled || c.ACL.DownPolicy != "deny" || c.ACL.Tokens.Agent.Empty() || c.Node.PrimaryDatacenter != "dc1" {
		t.Errorf("%+v, %v", c, err)
	}
	c, err = load(given, "-hcl", `primary_datacenter = "dc7"`, "-hcl", "acl { enabled = false }")
	if err != nil || c.ACL.Enabled || c.Node.PrimaryDatacenter != "dc7" {
		t.Errorf("with settings of the user: %+v, %v", c, err)
	}
	for _, text := range []string{`{"enable_script_checks": true}`, given[:len(given)-5]} {
		if _, err := load(text); err == nil || !strings.Contains(err.Error(), accessFile) || strings.Contains(err.Error(), "CANA") {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestJoinSettings(t *testing.T) {
	const secret = "lictor-join-CANARY"
	c, err := loadText(t, "a.json", `{"verify_incoming":true,"datacenter":"DC1"}`, "-join-token", secret, "-retry-join=a")
	if err != nil {
		t.Fatal(err)
	}
	if !c.Member.Wanted() || string(c.Member.Token.Bytes()) != secret || c.Member.Datacenter != "dc1" || c.Member.Domain != "" {
		t.Errorf("%+v", c.Member)
	}
	if text := fmt.Sprintf("%+v %#v %v", c, c.Member, c.DebugMap()); strings.Contains(text, "CANARY") {
		t.Error("the token is printed")
	}
	dir := memberDir(t, memberJSON)
	c, err = loadArgs(t, testEnv(), "-data-dir", dir, "-join-token", secret)
	if err != nil || c.Member.Wanted() || len(c.Warnings) > 0 {
		t.Errorf("a member with a token: %+v, %v", c, err)
	}
	for args, want := range map[string]string{
		"-authority":                                     `flag -authority: key "authority.enabled" needs "server"`,
		"-dev -hcl=join_token_file=\"x\"":                `key "join_token_file" cannot be used with -dev`,
		`-hcl=authority{certificate_ttl="59m"}`:          `key "authority.certificate_ttl" must be 1h or more`,
		"-server -authority -hcl=connect{enabled=false}": `"connect.enabled" is false`,
	} {
		if _, err := loadText(t, "a.json", `{}`, strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", args, err, want)
		}
	}
}

// What the cluster has decided with lictor secure is more than a default: an agent with old files stays at
// the cluster's step, and names the lines to change.
func TestClusterStep(t *testing.T) {
	decided := strings.Replace(memberJSON, `"node_name"`, `"cluster_step": "strict", "cluster_api": "only-https", "node_name"`, 1)
	dir := memberDir(t, decided)
	old := write(t, "a.json", "{\"verify_incoming\": false,\n\"encrypt_verify_outgoing\": false, \"client_addr\": \"0.0.0.0\"}")
	c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", old)
	if err != nil {
		t.Fatal(err)
	}
	if r := c.TLS.InternalRPC; !r.VerifyIncoming || !r.VerifyOutgoing || !r.VerifyServerHostname || !c.Gossip.VerifyIncoming || !c.Gossip.VerifyOutgoing {
		t.Errorf("the agent is below the cluster's step: %+v %+v", r, c.Gossip)
	}
	if len(c.Outdated) != 2 || !strings.Contains(strings.Join(c.Outdated, "\n"), "a.json:2: set encrypt_verify_outgoing to true, or remove it") {
		t.Errorf("outdated: %q", c.Outdated)
	}
	if !slices.Equal(c.Listeners.HTTP, []string{"127.0.0.1:8500"}) || !slices.Equal(c.Listeners.HTTPS, []string{"0.0.0.0:8501"}) {
		t.Errorf("HTTP on %q, HTTPS on %q", c.Listeners.HTTP, c.Listeners.HTTPS)
	}

	// The agent follows the next decision without reading the user's files again.
	if err := os.WriteFile(old, []byte("{half"), 0o600); err != nil {
		t.Fatal(err)
	}
	lower := strings.NewReplacer(`"strict"`, `"ready"`, `"only-https"`, `"own"`, "true", "false").Replace(decided)
	if err := os.WriteFile(MembershipFile(dir), []byte(lower), 0o600); err != nil {
		t.Fatal(err)
	}
	next, err := c.Follow()
	if err != nil {
		t.Fatal(err)
	}
	if next.Member.Step != "ready" || next.TLS.InternalRPC.VerifyIncoming || next.Gossip.VerifyOutgoing || len(next.Outdated) > 0 {
		t.Errorf("%+v %+v %q", next.Member, next.Gossip, next.Outdated)
	}

	// An early step of the cluster does not weaken an agent that has a key of its own.
	own, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "b.json", `{"encrypt":"cg8StVXbQJ0gPvMd9o7yrg=="}`))
	if err != nil || !own.Gossip.VerifyIncoming || !own.Gossip.VerifyOutgoing {
		t.Errorf("%+v, %v", own, err)
	}
	if _, err := loadArgs(t, testEnv(), "-data-dir", t.TempDir(), "-config-file", write(t, "c.json", `{"cluster_step":"ready"}`)); err == nil {
		t.Error("a user's file can have cluster_step")
	}
}

// An agent that is about to join gets its certificate and CA from the cluster, so validate does not ask for them.
func TestCheckMachineBeforeAJoin(t *testing.T) {
	for _, settings := range []string{"verify_incoming = true", "verify_server_hostname = true", "verify_outgoing = true", "ports { https = 8501 }"} {
		c, err := loadText(t, "a.hcl", `join_token_file = "token" retry_join = ["10.0.0.1"] `+settings)
		if err == nil {
			c.Node.DataDir = t.TempDir()
			_, err = CheckMachine(c)
		}
		if err != nil {
			t.Errorf("%s: %v", settings, err)
		}
	}
}
