package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestKeysOfLaterReleases puts a key that no release has into every object of the schema. The agent
// starts with a warning that names it, unless the key may protect something.
func TestKeysOfLaterReleases(t *testing.T) {
	const key = "quantum_lever"
	objects := []string{""}
	schema().walk(func(f *field) {
		if !f.later && len(f.children) > 0 {
			objects = append(objects, f.path+".")
		}
	})
	if len(objects) < 40 {
		t.Fatalf("only %q", objects)
	}
	for _, object := range objects {
		refused := isBelow(strings.TrimSuffix(object, "."), strings.Fields(
			"acl audit authority auto_config auto_encrypt backup limits.request_limits segments tls unix_sockets"))
		for _, value := range []string{`1`, `"x"`, `{"a":[{"b":true}]}`} {
			text := value
			parts := strings.Split(object+key, ".")
			for i := len(parts) - 1; i >= 0; i-- {
				if parts[i] == "tagged_addresses" && i < len(parts)-1 && strings.Contains(object, "service") || parts[i] == "sink" {
					text = `{"lan":` + text + `}`
				}
				text = `{"` + parts[i] + `":` + text + `}`
			}
			for _, file := range []string{"a.json", "a.hcl"} { // HCL may contain JSON
				p, user := &problems{}, newObject(place{})
				p.mergeText(user, file, strings.TrimPrefix(file, "a."), []byte(text))
				p.judge(user)
				errs, faults, warnings := p.found.texts(fatal), p.found.texts(fault), p.found.texts(warning)
				said := fmt.Sprint(errs)
				if !refused {
					said = fmt.Sprint(warnings)
				}
				if !strings.Contains(said, "unknown key") || !strings.Contains(said, key) || refused != (len(errs) > 0) || len(faults) > 0 {
					t.Errorf("%s: errors %q, faults %q, warnings %q", text, errs, faults, warnings)
				}
			}
		}
	}
}

// TestMistypedKeys doubles a letter of every key.
func TestMistypedKeys(t *testing.T) {
	tried := 0
	walked := map[string]bool{}
	schema().walk(func(f *field) {
		for name, child := range f.children {
			half := len(name) / 2
			wrong := name[:half] + name[half-min(half, 1):]
			if len(name) < 4 || f.children[wrong] != nil || walked[child.path] {
				continue
			}
			walked[child.path] = true
			tried++
			if meant := nearest(f, wrong); !meant.mistyped {
				t.Errorf("%s in %s counts as a new key: %+v", wrong, f.path, meant)
			}
		}
	})
	if tried < 300 {
		t.Errorf("only %d keys", tried)
	}
}

func TestUnknownKeys(t *testing.T) {
	for _, tc := range []struct{ file, text, refused, warning string }{
		{"a.json", `{"_comment":"x"}`, "", `a.json:1: unknown key "_comment" has no effect`},
		{"a.json", `{"limits":{"udp_max_conns_per_client":9}}`, "", `unknown key "limits.udp_max_conns_per_client" has no effect (did you mean "`},
		{"a.hcl", "\nstorage \"disk\" {\n  path = \"/x\"\n}", "", `a.hcl:2: unknown key "storage" has no effect`},
		{"a.hcl", "telemetry { sink { url = \"x\" } }", "", `a.hcl:1: unknown key "telemetry.sink" has no effect`},
		{"a.json", `{"services":[{"name":"a","tagged_addresses":{"lan":{"address":"10.0.0.1","weight":3}}}]}`, "", `unknown key "services[0].tagged_addresses.lan.weight" has no effect`},
		{"a.hcl", `service { name = "a" namespace = "default" }`, "", `unknown key "service.namespace" has no effect`},
		{"a.hcl", `telemetry { metrics { otlp = true } }`, "", `unknown key "telemetry.metrics" has no effect`},
		{"a.hcl", `dns_config { idle_timeout = "1s" }`, "", `unknown key "dns_config.idle_timeout" has no effect`},
		{"a.hcl", `telemetry { certificate { error_threshold_days = 1 } }`, "", `unknown key "telemetry.certificate.error_threshold_days" has no effect`},
		{"a.hcl", `ports.server = 8300`, "", `"ports.server" has no effect (a dot does not open a block: write "server" inside of "ports")`},
		{"a.hcl", `audit { enabled = false filter = "x" }`, "", `unknown key "audit.filter" has no effect`},
		{"a.hcl", `acl { enabled = true } telemetry { enabled = true }`, "", `unknown key "telemetry.enabled" has no effect`},
		{"a.hcl", `service { name = "a" partition = "default" }`, "", `unknown key "service.partition" has no effect`},
		{"a.json", `{"telemetry.disable_hostname":true}`, "", `write "disable_hostname" inside of "telemetry"`},

		{"a.hcl", `acl.enabled = true`, `write "enabled" inside of "acl"`, ""},
		{"a.hcl", `ports.http = -1`, `write "http" inside of "ports"`, ""},
		{"a.hcl", `http_port = -1`, `did you mean "ports.http"?`, ""},
		{"a.hcl", `enable_audit = true`, "it may protect something", ""},
		{"a.hcl", `ssl { ca_file = "a" }`, `because it contains "ca_file"`, ""},
		{"a.hcl", `backup { path = "/b" recipient = "a" }`, `"backup" accepts only the keys encrypt_to, interval, keep, path, s3`, ""},
		{"a.hcl", `audit { on = true sink "a" { path = "a" } }`, `unknown key "audit.on"`, ""},
		{"a.hcl", `bind = "127.0.0.1"`, `unknown key "bind" (did you mean "bind_addr"?)`, ""},
		{"a.hcl", `join_retry = ["a"]`, `did you mean "retry_join"?`, ""},
		{"a.hcl", `telemetry { disable_host_name = true }`, `did you mean "telemetry.disable_hostname"?`, ""},
		{"a.hcl", `serf_allowed_cidrs = ["10.0.0.0/8"]`, `did you mean "serf_lan_allowed_cidrs"?`, ""},
		{"a.hcl", `http_config { allow_write_from = ["10.0.0.0/8"] }`, `did you mean "http_config.allow_write_http_from"?`, ""},
		{"a.hcl", `http_config { allow_read_http_from = ["10.0.0.0/8"] }`, "it may protect something", ""},
		{"a.hcl", `dns_config { block_endpoints = ["/v1/kv"] }`, "it may protect something", ""},
		{"a.json", `{"bind_address":"10.0.0.1"}`, `unknown key "bind_address" (did you mean "bind_addr"?)`, ""},
		{"a.json", `{"address":{"http":"127.0.0.1"}}`, `did you mean "addresses"?`, ""},
		{"a.json", `{"ports":{"client_addr":"127.0.0.1"}}`, `unknown key "ports.client_addr" (did you mean "client_addr"?)`, ""},
		{"a.json", `{"verify_everything":true}`, `unknown key "verify_everything": it may protect something, but this version does not support it; to run without it, remove the key`, ""},
		{"a.json", `{"http_config":{"encryption":"on"}}`, "it may protect something", ""},
		{"a.json", `{"storage":[{"disk":{"tls":{}}}]}`, `unknown key "storage": it may protect something`, ""},
		{"a.json", `{"cluster_step":"strict"}`, "it may protect something", ""},
		{"a.hcl", `http_config "x" { allow_write_http_from = ["127.0.0.0/8"] }`, `a.hcl:1: unknown key "http_config.x": the block "http_config" must not have a label`, ""},
		{"a.json", `{"limits":{"new_limit":9,"request_limits":{"mode":"enforcing","read_rate":9}}}`, `unknown key "limits.new_limit": it may be a limit`, ""},
		{"a.json", `{"limits":{"new_limit":9,"request_limits":{"mode":"permissive","read_rate":9}}}`, "", `unknown key "limits.new_limit" has no effect`},
	} {
		c, err := loadText(t, tc.file, tc.text)
		_, strict := LoadPaths([]string{write(t, tc.file, tc.text), write(t, "b.json", `{"data_dir":"/x"}`)}, "")
		if err == nil { // what starts is reloaded, with the same warning
			old, _ := loadText(t, "a.json", `{"data_dir":"/x"}`)
			if next, _, _, err := Reloaded(old, c); err != nil || !slices.Equal(next.Warnings, c.Warnings) {
				t.Errorf("%s: a reload says %v", tc.text, err)
			}
		}
		switch {
		case tc.refused != "":
			if err == nil || !strings.Contains(err.Error(), tc.refused) || strict == nil || !strings.Contains(strict.Error(), tc.refused) {
				t.Errorf("%s: %v, and the validate command says %v, want %q", tc.text, err, strict, tc.refused)
			}
		case err != nil || strict != nil || len(c.Faults) > 0 || len(c.Warnings) != 1 || !strings.Contains(c.Warnings[0], tc.warning):
			t.Errorf("%s: %v, %v, want %q", tc.text, err, strict, tc.warning)
			if c != nil {
				t.Errorf("faults %q, warnings %q", c.Faults, c.Warnings)
			}
		}
	}
}

// The mode may be in another file than the unknown limit.
func TestUnknownLimitOfAnotherFile(t *testing.T) {
	limit := write(t, "a.json", `{"data_dir":"/x","limits":{"new_limit":9}}`)
	for mode, refused := range map[string]bool{"disabled": false, "enforcing": true} {
		_, err := LoadPaths([]string{limit, write(t, "b.json", `{"limits":{"request_limits":{"mode":"`+mode+`","read_rate":9}}}`)}, "")
		if (err != nil) != refused {
			t.Errorf("%s: %v", mode, err)
		}
	}
}

// A service keeps what the agent knows of it.
func TestServiceWithANewKey(t *testing.T) {
	c, err := loadText(t, "a.json", `{"services":[{"name":"a","port":80,"quantum":{"verify":true},"check":{"ttl":"9s","quantum":1}},{"name":"b","quantum":1}],"check":{"name":"c","ttl":"1s","quantum":1}}`)
	if err != nil || len(c.Faults) > 0 || len(c.Services) != 2 || c.Services[0].Port != 80 || len(c.Services[0].Checks) != 1 || len(c.Checks) != 1 {
		t.Fatalf("%+v %v", c, err)
	}
	if said := strings.Join(c.Warnings, "\n"); len(c.Warnings) != 3 || !strings.Contains(said, `unknown key "services[0].quantum" has no effect`) ||
		!strings.Contains(said, `"services[0].check.quantum"`) || !strings.Contains(said, `"check.quantum"`) {
		t.Errorf("%q", c.Warnings)
	}
}

// Consul 1.7 and 1.8 accept these, and later releases do not.
func TestKeysOfEarlierReleases(t *testing.T) {
	c, err := loadText(t, "a.hcl", `acl_disabled_ttl = "2m" revision = "a" version_prerelease = "b" segment_limit = 64
		tls_cipher_suites = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"`)
	if err != nil || len(c.Faults) > 0 || len(c.TLS.InternalRPC.CipherSuites) != 2 || strings.Contains(fmt.Sprint(c.Warnings), "unknown") {
		t.Errorf("%+v, %v", c, err)
	}
}

// Whatever a check block is called, its service must not be offered without the check. Other unknown blocks may be from a later Consul.
func TestCheckUnderAnUnknownName(t *testing.T) {
	for _, name := range []string{"health_check", "healthcheck", "http_check", "health", "probe"} {
		for body, isCheck := range map[string]bool{
			`{"http": "http://localhost", "interval": "9s"}`: true, `[{"TTL": "9s"}]`: true, `{"alias_service": "b"}`: true,
			`{"interval": "9s", "quantum": 1}`: false, `{"name": "b"}`: false, `"9s"`: false,
		} {
			c, err := loadText(t, "a.json", `{"service": {"name": "a", "`+name+`": `+body+`}}`)
			if err != nil {
				t.Fatal(err)
			}
			if isRefused := len(c.Faults) > 0 && len(c.Services) == 0; isRefused != isCheck {
				t.Errorf("%s = %s in a service: faults %q, %d services", name, body, c.Faults, len(c.Services))
			}
			if _, err := loadText(t, "a.json", `{"`+name+`": `+body+`}`); (err != nil) != isCheck {
				t.Errorf("%s = %s at the top: %v", name, body, err)
			}
		}
	}
}

// The settings of a check stand one level too high. The service must not be offered without the check.
func TestCheckWithoutItsBlock(t *testing.T) {
	for line, isCheck := range map[string]bool{
		`"http": "http://localhost"`: true, `"tcp": "localhost:1"`: true, `"udp": "localhost:1"`: true, `"GRPC": "localhost:1"`: true,
		`"h2ping": "localhost:1"`: true, `"args": ["true"]`: true, `"script": "true"`: true, `"os_service": "db"`: true,
		`"TTL": "9s"`: true, `"interval": "9s"`: true, `"alias_service": "b"`: true, `"AliasNode": "b"`: true,
		`"ttl": 30`: true, `"tcp": 80`: true,
		`"notes": "b"`: false, `"timeout": "9s"`: false, `"http": {"later": 1}`: false, `"ttl": null`: false, `"http": ""`: false,
	} {
		c, err := loadText(t, "a.json", `{"service": {"name": "a", `+line+`}}`)
		if err != nil {
			t.Fatal(err)
		}
		if isRefused := len(c.Faults) > 0 && len(c.Services) == 0; isRefused != isCheck {
			t.Errorf("%s in a service: faults %q, %d services", line, c.Faults, len(c.Services))
		}
		if _, err := loadText(t, "a.json", `{`+line+`}`); err == nil && isCheck {
			t.Errorf("%s is accepted at the top", line)
		}
	}
}

// The check would connect in plaintext, so validate and a reload refuse the key. The service stays in the catalog.
func TestUnknownKeyThatAsksACheckForTLS(t *testing.T) {
	for line, faults := range map[string]int{"use_tls = true": 1, "UseTLS = true": 1, "tls = true": 1, "use_ssl = true": 1, "use_tls = false": 0} {
		c, err := loadText(t, "a.hcl", `service { name = "a" check { tcp = "localhost:1" interval = "9s" `+line+` } }`)
		if err != nil {
			t.Fatal(err)
		}
		if len(c.Faults) != faults || len(c.Services) != 1 {
			t.Errorf("%s: faults %q, %d services", line, c.Faults, len(c.Services))
		}
	}
}
