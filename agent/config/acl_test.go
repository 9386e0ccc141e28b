package config

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestACLDefaults(t *testing.T) {
	const on = `"acl":{"enabled":true}`
	server, err := loadText(t, "a.json", `{"server":true,`+on+`}`)
	if err != nil {
		t.Fatal(err)
	}
	client, err := loadText(t, "a.json", `{`+on+`}`)
	if err != nil {
		t.Fatal(err)
	}
	if s, c := server.ACL, client.ACL; s.DefaultPolicy != "deny" || c.DefaultPolicy != "" || !s.Enabled || !c.TokenPersistence ||
		c.Mode != ACLEnforce || c.DownPolicy != "extend-cache" || c.TokenTTL != 30*time.Second || c.PolicyTTL != c.TokenTTL || c.RoleTTL != c.TokenTTL {
		t.Errorf("server %+v\nclient %+v", s, c)
	}
	if !strings.Contains(fmt.Sprint(server.Warnings), `key "acl.enabled" turns access control on, but there is no "acl.default_policy"`) || len(client.Warnings) > 0 {
		t.Errorf("server %q\nclient %q", server.Warnings, client.Warnings)
	}
}

// The old keys of access control mean the same as the new ones, which take precedence.
func TestOldACLKeys(t *testing.T) {
	c, err := loadText(t, "a.json", `{"acl_datacenter":"Main","acl_default_policy":"allow","acl_down_policy":"async-cache","acl_disabled_ttl":"2m","acl_ttl":"7s",
		"acl_token":"SECRET-default","acl_agent_token":"SECRET-agent","acl_agent_master_token":"SECRET-recovery","acl_master_token":"SECRET-old",
		"acl_replication_token":"SECRET-replication","acl_enable_key_list_policy":true,"acl_enforce_version_8":true,
		"acl":{"tokens":{"master":"SECRET-older","initial_management":"SECRET-new"}}}`)
	if err != nil {
		t.Fatal(err)
	}
	a := c.ACL
	if !a.Enabled || !a.TokenReplication || !a.KeyListPolicy || a.DefaultPolicy != "allow" || a.DownPolicy != "async-cache" || a.TokenTTL != 7*time.Second || c.Node.PrimaryDatacenter != "main" {
		t.Errorf("%+v, primary datacenter %q", a, c.Node.PrimaryDatacenter)
	}
	for want, got := range map[string]Secret{
		"default": a.Tokens.Default, "agent": a.Tokens.Agent, "recovery": a.Tokens.AgentRecovery,
		"replication": a.Tokens.Replication, "new": a.Tokens.InitialManagement,
	} {
		if string(got.Bytes()) != "SECRET-"+want {
			t.Errorf("the token %q is %q", want, got.Bytes())
		}
	}
	if text := fmt.Sprintf("%+v %v %q", c, c.DebugMap(), c.Warnings); strings.Contains(text, "SECRET") {
		t.Error("the configuration shows a token:", text)
	}
	for _, key := range oldKeys {
		if strings.Contains(key.old, "acl") && !strings.Contains(key.old, "agent_master") && key.old != "enable_acl_replication" && !strings.Contains(fmt.Sprint(c.Warnings), fmt.Sprintf("key %q is deprecated", key.old)) {
			t.Errorf("no warning names %s: %q", key.old, c.Warnings)
		}
	}
	if c, err = loadText(t, "a.json", `{"acl_datacenter":"dc1","acl":{"enabled":false}}`); err != nil || c.ACL.Enabled {
		t.Errorf("acl_datacenter turns on what acl.enabled turns off: %v", err)
	}
}

func TestACLReload(t *testing.T) {
	load := func(text string) *Config {
		c, err := loadText(t, "a.json", text)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	old := load(`{"acl":{"enabled":true,"default_policy":"allow","tokens":{"agent":"a"}}}`)
	next := load(`{"acl":{"enabled":true,"default_policy":"allow","mode":"report","token_ttl":"1s","tokens":{"agent":"b","dns":"c"}}}`)
	changed, restart := Diff(old, next)
	if fmt.Sprint(changed) != "[acl.mode acl.tokens.agent acl.tokens.dns]" || fmt.Sprint(restart) != "[acl.token_ttl data_dir]" {
		t.Errorf("a reload applies %v, and a restart %v", changed, restart)
	}
}

// A server that is told to deny by default must not run open. Each way to say "deny" is tried in one source and in several.
func TestServerThatDeniesNeedsACLEnabled(t *testing.T) {
	t.Parallel()
	denials := []string{
		`acl { default_policy = "deny" }`, `ACL { Default_Policy = "deny" }`,
		`acl_default_policy = "deny"`, `acl_default_policy = "allow" acl { default_policy = "deny" }`,
	}
	for other, starts := range map[string]bool{
		``: false, `primary_datacenter = "dc1"`: false, `acl_datacenter = ""`: false, `acl { tokens { initial_management = "a" } }`: false,
		`acl { enabled = true }`: true, `acl { enabled = false }`: true, `acl_datacenter = "dc1"`: true,
	} {
		for _, deny := range denials {
			file := func(text string) string { return "-config-file=" + write(t, "a.hcl", text) }
			for layout, args := range map[string][]string{
				"several files": {file(deny), file(other), file("server = true")},
				"flags":         {"-server", "-hcl=" + deny, file(other)},
				"-dev":          {"-dev", file(other), file(deny)},
			} {
				_, err := loadArgs(t, testEnv(), append(args, "-data-dir", t.TempDir())...)
				namesBothLines := strings.Contains(fmt.Sprint(err), "enabled = true") && strings.Contains(fmt.Sprint(err), "enabled = false")
				if starts && err != nil || !starts && !namesBothLines {
					t.Errorf("%s with %s and %s: got the error %v", layout, deny, other, err)
				}
			}
		}
	}
	for text, starts := range map[string]bool{
		`{"server": true, "acl": {"default_policy": "deny"}}`:                     false,
		`{"server": true, "acl": {"enabled": null, "default_policy": "deny"}}`:    false,
		`{"server": true, "acl_default_policy": "deny"}`:                          false,
		`{"server": true, "acl": {"default_policy": "allow"}}`:                    true,
		`{"server": true, "acl": {"enabled": false, "default_policy": "deny"}}`:   true,
		`{"server": true, "acl_datacenter": "dc1", "acl_default_policy": "deny"}`: true,
		`{"acl": {"default_policy": "deny"}}`:                                     true, // a client can get access control from its servers
	} {
		if _, err := loadText(t, "a.json", text); (err == nil) != starts {
			t.Errorf("%s: got the error %v", text, err)
		}
	}
}
