package config

import (
	"fmt"
	"strings"
	"testing"
)

// The name of the program and the variable decide together what a -dev agent protects.
func TestDevAgentUnderEachName(t *testing.T) {
	const (
		acl    = "-hcl=acl { enabled = true }"
		key    = "-encrypt=AAAAAAAAAAAAAAAAAAAAAA=="
		allows = "permits everything that no rule denies"
	)
	for _, c := range []struct {
		program, plaintext string
		args               []string
		want, says         string
	}{
		{"lictor", "", []string{"-dev", acl}, "keys https deny", "Consul would permit it"},
		{"lictor", "true", []string{"-dev", acl}, "deny", "gossip and RPC in plaintext"},
		{"lictor", "", []string{"-dev", "-retry-join-wan=a"}, "keys https", "cannot federate"},
		{"consul", "", []string{"-dev"}, "https", "gossip and RPC in plaintext"},
		{"consul", "", []string{"-dev", key}, "https", "sends RPC in plaintext"},
		{"consul", "", []string{"-dev", "-data-dir=d"}, "https", "writes nothing to disk"},
		{"consul", "", []string{"-dev", acl}, "https allow", allows},
		{"consul", "", []string{"-dev", `-hcl=acl_datacenter = "dc1"`}, "https allow", allows},
		{"consul", "", []string{"-dev", acl, `-hcl=acl { default_policy = "deny" }`}, "https deny", ""},
		{"consul", "", []string{"-dev", acl, `-hcl=acl_default_policy = "deny"`}, "https deny", ""},
		{"consul", "", []string{"-dev", acl, "-server=false"}, "https", ""}, // a client follows its servers
		{"consul", "", []string{"-data-dir=d", "-server", acl}, "deny", "Consul would permit it"},
		{"consul", "true", []string{"-dev", acl}, "allow", allows},
		{"consul", "false", []string{"-dev", acl}, "keys https deny", "Consul would permit it"},
		{"consul", "", []string{"-dev", `-hcl=ca_file = "ca"`}, "", "HTTPS is off"},
		{"consul", "", []string{"-dev", "-hcl=verify_incoming_https = true"}, "https", ""},
		{"consul", "", []string{"-dev", "-hcl=verify_incoming = true"}, "refused", "verify_incoming"},
		{"consul", "", []string{"-dev", "-hcl=verify_outgoing = true"}, "refused", "verify_outgoing"},
		{"consul", "", []string{"-dev", "-hcl=verify_server_hostname = true"}, "refused", "verify_server_hostname"},
		{"consul", "", []string{"-dev", "-authority"}, "refused", devPlaintextVariable + "=false"},
	} {
		f := parseFlags(t, c.args...)
		f.AsConsul = c.program == "consul"
		if err := f.ReadEnvironment(func(name string) string { return map[string]string{devPlaintextVariable: c.plaintext}[name] }); err != nil {
			t.Fatal(err)
		}
		cfg, err := load(f, testEnv())
		got, said := "refused", fmt.Sprint(err)
		if err == nil {
			got, said = describeDev(cfg), strings.Join(cfg.Warnings, "\n")
		}
		if got != c.want || !strings.Contains(said, c.says) {
			t.Errorf("%+v: got %q, and %s", c, got, said)
		}
	}
}

func describeDev(c *Config) string {
	var words []string
	if c.Node.DevKeys {
		words = append(words, "keys")
	}
	if len(c.Listeners.HTTPS) > 0 {
		words = append(words, "https")
	}
	return strings.TrimSpace(strings.Join(append(words, c.ACL.DefaultPolicy), " "))
}
