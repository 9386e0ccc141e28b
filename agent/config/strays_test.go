package config

import (
	"fmt"
	"strings"
	"testing"
)

// TestSlipsInProtections has each key in a few blocks. This test has the other blocks, and the files that must keep working.
func TestStrays(t *testing.T) {
	t.Parallel()
	const refused, warned, accepted = "refused", "warned", "accepted"
	const encrypt, acl = `encrypt = "` + gossipKey + `"`, `acl { enabled = true }`
	for want, texts := range map[string][]string{
		refused: {
			`node_meta { ` + encrypt + ` }`,
			`http_config { response_headers { ` + encrypt + ` } }`,
			`tagged_addresses { rpc_auth_key = "a" }`,
			`dns_config { service_ttl { Verify_Incoming = true } }`,
			`connect { ca_config { verify_incoming = true } }`,
			`config_entries { bootstrap = [{ kind = "mesh" ` + acl + ` }] }`,
			`ui_config { metrics_proxy { enabled = false } }`,
			`service "a" { ` + acl + ` }`,
			`service { name = "a" addresses { http = "127.0.0.1" } }`,
			`acl { tokens { agent = "a" } } service { name = "a" ` + acl + ` }`,
			`audit { enabled = false sink "a" { verify_incoming = true } }`,
			`auto_config { authorization { static { claim_mappings { bound_issuer = "us" } } } }`,
		},
		warned: {
			`node_meta { bind_addr = "10.1.2.3" }`,
			`verify_incoming = false node_meta { verify_incoming = true }`,
			`service { name = "a" proxy { config { bind_addr = "10.1.2.3" } } }`,
		},
		accepted: {
			`node_meta { encrypt = "true" verify_incoming = "true" acl = "on" backup = "daily" segment = "a" partition = "b" }`,
			`bind_addr = "10.1.2.3" node_meta { bind_addr = "10.1.2.3" }`,
			`connect { ca_provider = "vault" ca_config { ca_file = "a" cert_file = "b" key_file = "c" } }`,
			`config_entries { bootstrap { tls { enabled = true tls_min_version = "TLSv1_3" } services { ca_file = "a" } } }`,
			`snapshot_agent { ca_file = "a" }`,
			`reporting { license { enabled = false } }`,
			`ui_config { quantum { enabled = true } }`,
			`tls { grpc { verify_incoming = true } }`,
		},
	} {
		for _, text := range texts {
			c, err := loadText(t, "a.hcl", text)
			got, said := refused, fmt.Sprint(err)
			if err == nil {
				got, said = warned, fmt.Sprint(c.Warnings)
			}
			if !strings.Contains(said, "closing brace") {
				got = accepted
			}
			if got != want || (err != nil) != (want == refused) || strings.Contains(said, gossipKey) {
				t.Errorf("%s must be %s: %s", text, want, said)
			}
		}
	}
}
