package config

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The configurations of real users, shortened. Each gives one warning for every setting
// without effect, and no other warnings.
func TestWhatPeopleHaveStarts(t *testing.T) {
	for name, tc := range map[string]struct {
		file, text string
		warnings   []string // after the place
	}{
		"test server of the client library": {"a.json", `{"node_name":"n","server":true,"bootstrap":true,"segments":null,"disable_update_check":true,
			"addresses":{},"ports":{"dns":1,"http":2,"https":3,"serf_lan":4,"serf_wan":5,"server":6,"grpc":7,"grpc_tls":8},"acl":{"tokens":{}},
			"connect":{"enabled":true,"ca_config":{"cluster_id":"11111111-2222-3333-4444-555555555555"}},"peering":{"enabled":true},"skip_leave_on_interrupt":true,"version":"1.21.4"}`,
			[]string{
				`key "connect.enabled": Lictor has no service mesh; this setting only gives the cluster a CA`,
				`key "peering" has no effect`,
				`key "ports.grpc" has no effect`,
				`key "ports.grpc_tls" has no effect`,
				`key "ports.https": HTTPS is off, because it has no certificate; set "cert_file" and "key_file"`,
			}},
		"a package of many programs": {"a.json", `{"server":true,"bootstrap_expect":3,"disable_anonymous_signature":true,"disable_update_check":true,"rejoin_after_leave":true,
			"leave_on_terminate":false,"enable_local_script_checks":true,"log_json":true,"retry_join":["10.0.0.8"],
			"service":{"name":"postgresql","checks":[{"id":"service:postgresql","args":["/bin/true"],"interval":"10s","status":"failing"}]},
			"watches":[{"type":"keyprefix","prefix":"a/","args":["/bin/true"]},{"type":"connect_roots","args":["/bin/true"]}]}`, nil},
		"a role that writes every setting": {"a.json", `{"server":true,"bootstrap":false,"bootstrap_expect":1,"ui":true,"raft_protocol":3,"log_rotate_bytes":0,"retry_max":0,
			"addresses":{"dns":"127.0.0.1","grpc":"127.0.0.1","http":"127.0.0.1","https":"127.0.0.1"},"ports":{"grpc":-1,"https":-1},
			"tls_min_version":"tls12","tls_prefer_server_cipher_suites":false,"verify_incoming":false,"verify_incoming_rpc":false,"auto_encrypt":{},"disable_remote_exec":true}`,
			nil},
		"what is switched off": {"a.hcl", `
acl { enabled = false default_policy = "allow" enable_token_persistence = true }
auto_config { enabled = false }
auto_encrypt { allow_tls = false }
connect { enabled = false }
limits { request_limits { mode = "disabled" read_rate = 5 } }
enable_central_service_config = false`, nil},
		"access control that allows everything": {"a.hcl", `
acl { enabled = true default_policy = "allow" down_policy = "extend-cache" tokens { agent = "SECRET" } }`,
			[]string{`key "acl.default_policy" is "allow": anyone who can reach this agent can do anything that no rule denies; when all programs have tokens, set it to "deny"`}},
		"old keys of access control": {"a.json", `{"acl_datacenter":"dc1","acl_default_policy":"allow","acl_down_policy":"extend-cache","acl_ttl":"30s","acl_token":"SECRET","acl_master_token":"SECRET"}`,
			[]string{
				`key "acl_datacenter" is deprecated; use "primary_datacenter"`,
				`key "acl_default_policy" is "allow": anyone who can reach this agent can do anything that no rule denies; when all programs have tokens, set it to "deny"`,
				`key "acl_default_policy" is deprecated; use "acl.default_policy"`,
				`key "acl_down_policy" is deprecated; use "acl.down_policy"`,
				`key "acl_master_token" is deprecated; use "acl.tokens.initial_management"`,
				`key "acl_token" is deprecated; use "acl.tokens.default"`,
				`key "acl_ttl" is deprecated; use "acl.token_ttl"`,
			}},
		"no bootstrap": {"a.json", `{"server":true,"acl":{"enabled":true,"default_policy":"deny","msp_disable_bootstrap":true}}`, nil},
		"tokens alone": {"a.json", `{"acl":{"tokens":{"default":"SECRET","agent":"SECRET"}}}`, nil},
		"a policy without access control": {"a.json", `{"acl":{"default_policy":"deny"}}`,
			[]string{`key "acl.default_policy" has no effect, because "acl.enabled" is not true`}},
		"a server that gives out certificates": {"a.json", `{"server":true,"auto_encrypt":{"allow_tls":true}}`,
			[]string{`key "auto_encrypt.allow_tls" has no effect, because this server has no certificate: set "cert_file" and "key_file"`}},
		"a server that accepts everybody": {"a.json", `{"server":true,"auto_encrypt":{"allow_tls":true},"cert_file":"b","key_file":"c"}`,
			[]string{`key "auto_encrypt.allow_tls" is true, but "verify_incoming" is not: this server also accepts agents without a certificate`}},
		"a client that gets its certificate": {"a.json", `{"auto_encrypt":{"tls":true},"ca_file":"a","verify_incoming":true,"retry_join":["s1"]}`, nil},
		"a socket with a relative path": {"a.json", `{"addresses":{"http":"unix://run/http.sock"}}`,
			[]string{`key "addresses.http": the socket is relative to the agent's working directory; an absolute path begins with unix:///`}},
		"an address that is none": {"a.json", `{"auto_encrypt":{"ip_san":["127.0.0.300"]}}`,
			[]string{`key "auto_encrypt.ip_san[0]" is not an IP address, and is ignored`}},
		"a client that does not need them": {"a.json", `{"auto_encrypt":{"tls":true},"ca_file":"a","cert_file":"b","key_file":"c","verify_outgoing":true}`,
			[]string{`key "auto_encrypt.tls" has no effect: this agent uses the certificate in "cert_file", as long as that is valid for RPC`}},
		"services of a mesh": {"a.hcl", `
services { name = "a" port = 1 connect { sidecar_service {} } }
services { name = "b" port = 2 connect { sidecar_service { proxy {} } } }
services { name = "c" port = 3 check { alias_service = "a" interval = "10s" } }`,
			[]string{`key "services.connect" has no effect`}},
		"an audit log that is off": {"a.hcl", `audit { enabled = false sink "file" { type = "file" path = "/var/log/audit.json" } }`, nil},
		"an audit log that nothing turns on": {"a.hcl", `audit { sink "file" { path = "/var/log/audit.json" } }`,
			[]string{`key "audit.sink" has no effect, because "audit.enabled" is not set`}},
		"rates that nothing turns on": {"a.hcl", `limits { request_limits { read_rate = 5 } }`,
			[]string{`key "limits.request_limits.read_rate" has no effect, because "limits.request_limits.mode" is not set; set that to "enforcing"`}},
		"limits for requests": {"a.json", `{"server":true,"limits":{"request_limits":{"mode":"enforcing","read_rate":500,"write_rate":200}}}`, nil},
		"limits without a rate": {"a.json", `{"server":true,"limits":{"request_limits":{"mode":"permissive","read_rate":-1,"write_rate":0}}}`,
			[]string{`key "limits.request_limits.mode" has no effect, because neither "read_rate" nor "write_rate" is greater than zero`}},
		"a key that nobody sees grow old": {"a.json", `{"server":true,"encrypt_rotate_interval":"720h","disable_keyring_file":true}`,
			[]string{`key "encrypt_rotate_interval" has no effect, because "disable_keyring_file" is true: without the file, no server knows how old the key is`}},
		"remote execution": {"a.json", `{"disable_remote_exec":false}`, []string{`key "disable_remote_exec" has no effect: there is no remote execution`}},
		"coordinates":      {"a.json", `{"sync_coordinate_interval_min":"1s","sync_coordinate_rate_target":1000}`, nil},
	} {
		c, err := loadText(t, tc.file, tc.text)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		var got []string
		for _, w := range c.Warnings {
			place, text, _ := strings.Cut(w, ": ")
			if !strings.Contains(filepath.Base(place), tc.file+":") || strings.Contains(w, "SECRET") {
				t.Errorf("%s: %q", name, w)
			}
			got = append(got, text)
		}
		slices.Sort(got)
		if !slices.Equal(got, tc.warnings) {
			t.Errorf("%s: warnings\n%s\nwant\n%s", name, strings.Join(got, "\n"), strings.Join(tc.warnings, "\n"))
		}
	}
}

// A setting that protects something is an error if it has no effect, or a value that cannot be used.
func TestProtectionIsNotIgnored(t *testing.T) {
	for text, want := range map[string]string{
		`{"acl":{"enabled":true,"default_policy":"Deny"}}`:                  `key "acl.default_policy" must be one of allow, deny`,
		`{"auto_encrypt":{"tls":true}}`:                                     `key "auto_encrypt.tls" needs "ca_file", the servers' CA`,
		`{"auto_encrypt":{"tls":true},"ca_file":"a"}`:                       `key "auto_encrypt.tls" needs "retry_join"`,
		`{"server":true,"auto_encrypt":{"tls":true}}`:                       "for client agents only",
		`{"audit":{"enabled":true}}`:                                        "needs a sink",
		`{"audit":{"enabled":true,"sink":{}}}`:                              "needs a sink",
		`{"limits":{"request_limits":{"mode":"on"}}}`:                       `key "limits.request_limits.mode" must be one of disabled, permissive, enforcing`,
		`{"limits":{"request_limits":{"read_rate":"low"}}}`:                 `key "limits.request_limits.read_rate" must be a number`,
		`{"cache":{"entry_fetch_rate":"low"}}`:                              `key "cache.entry_fetch_rate" must be a number`,
		`{"limits":{"rpc_rate":"low"}}`:                                     `key "limits.rpc_rate" must be a number`,
		`{"disable_kv_key_validation":"no"}`:                                `key "disable_kv_key_validation" must be true or false`,
		`{"disable_keyring_file":"yes"}`:                                    `key "disable_keyring_file" must be true or false`,
		`{"http_config":{"response_headers":{"X-Frame-Options":["DENY"]}}}`: `key "http_config.response_headers.X-Frame-Options" must be a string`,
		`{"http_api_response_headers":{"X-Frame-Options":["DENY"]}}`:        `key "http_api_response_headers.X-Frame-Options" must be a string`,
		`{"acl_enable_key_list_policy":"yes"}`:                              `key "acl_enable_key_list_policy" must be true or false`,
		`{"segment":"x"}`:                                                   `key "segment": this version has no network segments`,
		`{"segments":[{"name":"x"}]}`:                                       `key "segments": this version has no network segments`,
		`{"partition":"x"}`:                                                 `key "partition": this version has no network segments or partitions`,
	} {
		_, err := loadText(t, "a.json", text)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

// A long header may have line breaks in the file.
func TestResponseHeaders(t *testing.T) {
	c, err := loadText(t, "a.hcl", `
http_config { response_headers {
  Content-Security-Policy = <<EOF
default-src 'self';
frame-ancestors 'none'
EOF
} }`)
	if err != nil {
		t.Fatal(err)
	}
	if got := c.HTTP.ResponseHeaders["Content-Security-Policy"]; got != "default-src 'self'; frame-ancestors 'none'" {
		t.Errorf("%q, faults %q", got, c.Faults)
	}
}
