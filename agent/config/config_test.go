package config

import (
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

func testEnv(addrs ...string) env {
	if len(addrs) == 0 {
		addrs = []string{"127.0.0.1", "10.1.2.3"}
	}
	return env{
		hostname: func() (string, error) { return "bulldog", nil },
		addrs: func() (out []interfaceAddr, err error) {
			for _, a := range addrs {
				out = append(out, parseInterfaceAddr(a))
			}
			return out, nil
		},
		maxFiles: func() (uint64, bool) { return 1024, true },
	}
}

func write(t testing.TB, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// loadText loads a document with the given name. It also sets data_dir.
func loadText(t testing.TB, name, text string, args ...string) (*Config, error) {
	t.Helper()
	return loadArgs(t, testEnv(), append([]string{"-data-dir", t.TempDir(), "-config-file", write(t, name, text)}, args...)...)
}

func loadArgs(t testing.TB, e env, args ...string) (*Config, error) {
	t.Helper()
	return loadWithVariables(t, e, nil, args...)
}

func parseFlags(t testing.TB, args ...string) (f Flags) {
	t.Helper()
	fs := flag.NewFlagSet("agent", flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	f.Register(fs)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	return f
}

func loadWithVariables(t testing.TB, e env, variables map[string]string, args ...string) (*Config, error) {
	t.Helper()
	f := parseFlags(t, args...)
	if err := f.ReadEnvironment(func(name string) string { return variables[name] }); err != nil {
		return nil, err
	}
	return load(f, e)
}

func TestGuideFilesLoadWithoutAWord(t *testing.T) {
	files, err := filepath.Glob("testdata/guide/*.json")
	if err != nil || len(files) != 7 {
		t.Fatalf("guide files: %v %v", files, err)
	}
	for _, file := range files {
		c, err := loadArgs(t, testEnv(), "-config-file", file)
		if err != nil {
			t.Errorf("%s: %v", file, err)
			continue
		}
		if len(c.Warnings) != 0 {
			t.Errorf("%s: warnings %q", file, c.Warnings)
		}
		if !c.Node.Server || c.Node.Name != "bulldog" || len(c.Gossip.Encrypt.Bytes()) != 32 || c.Node.DataDir != "/opt/consul" {
			t.Errorf("%s: %+v", file, c.Node)
		}
		strict := strings.Contains(file, "5-tls") || strings.Contains(file, "7-tls")
		want := tlsutil.Stanza{MinVersion: "TLSv1_2"}
		if strings.Contains(file, "-tls-") {
			want = tlsutil.Stanza{CAFile: "consul-agent-ca.pem", CertFile: "consul-server-dc1-0.pem", KeyFile: "consul-server-dc1-0-key.pem",
				MinVersion: "TLSv1_2", VerifyIncoming: strict, VerifyOutgoing: strict, VerifyServerHostname: strict}
		}
		if got := c.TLS.InternalRPC; fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: tls %+v, want %+v", file, got, want)
		}
		in, out := !strings.Contains(file, "2-") && !strings.Contains(file, "3-existing"), !strings.Contains(file, "2-")
		if c.Gossip.VerifyIncoming != in || c.Gossip.VerifyOutgoing != out {
			t.Errorf("%s: gossip verify %v %v, want %v %v", file, c.Gossip.VerifyIncoming, c.Gossip.VerifyOutgoing, in, out)
		}
	}
}

func TestDefaults(t *testing.T) {
	c, err := loadText(t, "a.json", `{}`)
	if err != nil {
		t.Fatal(err)
	}
	if c.Ports != (Ports{DNS: 8600, HTTP: 8500, HTTPS: -1, SerfLAN: 8301, SerfWAN: 8302, Server: 8300, RPC: 8400}) {
		t.Errorf("ports %+v", c.Ports)
	}
	if c.Network.AdvertiseLAN.String() != "10.1.2.3" || c.Network.TaggedAddrs["lan_ipv4"] != "10.1.2.3" {
		t.Errorf("advertise %v %v", c.Network.AdvertiseLAN, c.Network.TaggedAddrs)
	}
	if !slices.Equal(c.Listeners.HTTP, []string{"127.0.0.1:8500"}) || c.Listeners.HTTPS != nil || !slices.Equal(c.Listeners.RPC, []string{"127.0.0.1:8400"}) {
		t.Errorf("listeners %+v", c.Listeners)
	}
	if c.Node.Domain != "consul" || c.Node.PrimaryDatacenter != "dc1" || !c.Join.LeaveOnTerminate || c.Join.SkipLeaveOnInterrupt {
		t.Errorf("%+v %+v", c.Node, c.Join)
	}
	if c.Gossip.WAN != (GossipTimers{3, 500 * time.Millisecond, 5 * time.Second, 3 * time.Second, 6, 4}) {
		t.Errorf("wan timers %+v", c.Gossip.WAN)
	}
	if c.Limits.RPCRate != 0 || c.Limits.RPCHoldTimeout != 7*time.Second || c.Log.Level != "INFO" {
		t.Errorf("%+v %+v", c.Limits, c.Log)
	}
}

func TestDev(t *testing.T) {
	c, err := loadArgs(t, testEnv(), "-dev")
	if err != nil {
		t.Fatal(err)
	}
	if !c.Node.Server || !c.Node.Dev || c.Ports.HTTPS != 8501 || c.Network.Bind.String() != "127.0.0.1" || c.Log.Level != "DEBUG" ||
		!c.Gossip.DisableKeyringFile || c.Node.DataDir != "" || c.Gossip.LAN.ProbeInterval != 100*time.Millisecond {
		t.Errorf("%+v", c)
	}
	c, err = loadArgs(t, testEnv(), "-dev", "-hcl", "server = false", "-log-level=warn")
	if err != nil || c.Node.Server || c.Log.Level != "WARN" {
		t.Errorf("%v", err)
	}
}

func TestMergeOrder(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"b.json":   `{"node_name":"b","retry_join":["10.0.0.2"],"node_meta":{"x":"b","y":"b"},"ports":{"http":1001}}`,
		"a.hcl":    "node_name = \"a\"\nretry_join = [\"10.0.0.1\"]\nnode_meta { x = \"a\" z = \"a\" }\nports { dns = 1002 http = 1003 }",
		"c.txt":    `nonsense`,
		"d.json":   ``,
		"e.json":   `{}`,
		"sub/f.js": ``,
	} {
		path := filepath.Join(dir, name)
		_ = os.MkdirAll(filepath.Dir(path), 0o700)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c, err := loadArgs(t, testEnv(), "-config-dir", dir, "-node=flagged", "-retry-join", "10.0.0.9", "-node-meta", "y:flag",
		"-data-dir", dir, "-hcl", `retry_join = ["10.0.0.3"]`, "--server", "-hcl", `ports { http = 1004 }`)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"10.0.0.9", "10.0.0.1", "10.0.0.2", "10.0.0.3"}; !slices.Equal(c.Join.RetryLAN, want) {
		t.Errorf("retry_join %v, want %v", c.Join.RetryLAN, want)
	}
	if c.Node.Name != "flagged" || c.Ports.HTTP != 1004 || c.Ports.DNS != 1002 || !c.Node.Server {
		t.Errorf("%+v %+v", c.Node, c.Ports)
	}
	if fmt.Sprint(c.Node.Meta) != "map[x:b y:flag z:a]" {
		t.Errorf("meta %v", c.Node.Meta)
	}
	if len(c.Warnings) != 1 || !strings.Contains(c.Warnings[0], "c.txt") {
		t.Errorf("warnings %q", c.Warnings)
	}
}

func TestAccepted(t *testing.T) {
	for _, tc := range []struct{ file, text, warning string }{
		{"a.json", `{"Node_Name":"x","SERVER":true}`, ""},
		{"a.json", `{"ports":null,"encrypt":null,"server":false,"server":true}`, "written twice"},
		{"a.json", `{"ports":{"http":8500.5}}`, ""},
		{"a.json", `{"dns_config":{"allow_stale":true,"prefer_namespace":true,"soa":{"min_ttl":5}},"recursors":["10.0.0.53","[::1]:5353"],"ports":{"grpc":-1}}`, ""},
		{"a.json", `{"cache":{"entry_fetch_rate":1}}`, ""},
		{"a.json", `{"start_join":["10.0.0.1"]}`, `"start_join" is deprecated`},
		{"a.hcl", "services { name = \"a\" }\nservices { name = \"b\" }", ""},
		{"a.hcl", "enable_local_script_checks = true\nservice { name = \"a\" check { args = [\"x\"] interval = \"1s\" } }", ""},
		{"a.json", `{"enable_script_checks":true}`, "anyone who can reach the HTTP API can run programs"},
		{"a.json", `{"enable_script_checks":true,"http_config":{"allow_write_http_from":["127.0.0.0/8"]}}`, ""},
		{"a.json", `{"service":{"name":"a","connect":{"native":true}}}`, "service.connect"},
		{"a.json", `{"service":{"name":"a_b","tags":["traefik.enable=true"]}}`, ""},
		{"a.json", `{"service":{"name":"a.b"}}`, `a.json:1: service "a.b" cannot be looked up by DNS`},
		{"a.json", `{"server":true,"raft_logstore":{"backend":"boltdb"}}`, "a new one uses wal"},
		{"a.hcl", "# c\n// c\n/* c */\nports = { http = 1 }\nserver = true\nserver = false", "written twice"},
		{"a.json", `{"client_addr":""}`, "the local RPC are off"},
		{"a.json", `{"server":true,"bootstrap_expect":1}`, ""},
		{"a.json", `{"node_name":"a_b.example.com","datacenter":"my_dc"}`, ""},
		{"a.json", `{"node_name":"a=b"}`, "looked up by DNS"},
		{"a.json", `{"telemetry":{"prefix_filter":["+a","-b","c"]}}`, "does not begin with + or -"},
		{"a.json", `{"client_addr":"127.0.0.1 127.0.0.2","addresses":{"http":"unix:///run/x.sock 127.0.0.3"}}`, ""},
		{"a.json", `{"bind_addr":"{{ \"127.0.0.7\" }}"}`, ""},
		{"a.json", `{"addresses":{"rpc":"0.0.0.0"},"rpc_auth_key":"k"}`, ""},
		{"a.json", `{"client_addr":"0.0.0.0"}`, ""},
		{"a.json", `{"ports":{"https":8501}}`, `a.json:1: key "ports.https": HTTPS is off, because it has no certificate; set "cert_file" and "key_file"`},
		{"a.json", `{"connect":{"ca_config":{"cluster_id":"11111111-2222-3333-4444-555555555555"}}}`, ""},
		{"a.json", `{"connect":{"enabled":true}}`, "Lictor has no service mesh"},
		{"a.json", `{"connect":{"ca_config":{"rotation_period":"1h"}}}`, `key "connect.ca_config.rotation_period" has no effect`},
		{"a.json", `{"version":"1.21.4","segments":null,"disable_update_check":true,"peering":null}`, ""},
		{"a.json", `{"encrypt":"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=","encrypt_verify_outgoing":false}`,
			`set "encrypt_verify_incoming" to false until all agents have "encrypt_verify_outgoing"`},
		{"a.json", `{"encrypt":"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=","encrypt_verify_outgoing":false,"encrypt_verify_incoming":false}`, ""},
		{"a.json", `{"encrypt_verify_outgoing":false}`, ""},
		{"a.json", `{"ui_config":{"enabled":true,"dir":"/srv/ui"}}`, `"ui_config.dir" has no effect`},
		{"a.json", `{"limits":{"http_max_conns_per_client":5000}}`, "can open only 1024 files"},
		{"a.json", `{"tls":{"defaults":{"tls_min_version":"TLSv1_3","tls_cipher_suites":"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"}}}`, "has no effect with TLSv1_3"},
		{"a.json", `{"http_config":{"read_timeout":"-1s"}}`, `"http_config.read_timeout" has no effect`},
		{"a.json", `{"disable_kv_key_validation":false}`, ""},
		{"a.json", `{"telemetry":{"disable_compat_1.9":true}}`, `key "telemetry.disable_compat_1.9" was removed from Consul, and has no effect`},
		{"a.json", `{"service":{"name":"a","address":"0.0.0.0"}}`, "the agent registers the address of this node"},
		{"a.hcl", "service { name = \"a\" }\nservice { name = \"b\" }", ""},
		{"a.json", `{"encrypt":""}`, `key "encrypt" is empty, which is the same as no key`},
		{"a.json", `{"recursor":"10.0.0.53"}`, `key "recursor" is deprecated; use "recursors"`},
	} {
		c, err := loadText(t, tc.file, tc.text)
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		all := strings.Join(c.Warnings, "\n")
		if tc.warning == "" && all != "" || !strings.Contains(all, tc.warning) || tc.warning != "" && len(c.Warnings) != 1 {
			t.Errorf("%s: warnings %q, want %q", tc.text, c.Warnings, tc.warning)
		}
	}
}

func TestRefused(t *testing.T) {
	for _, tc := range []struct{ file, text, want string }{
		{"a.json", "{\n \"encript\": \"x\"}", `a.json:2: unknown key "encript" (did you mean "encrypt"?)`},
		{"a.json", `{"ports":{"htp":1}}`, `unknown key "ports.htp" (did you mean "ports.http"?)`},
		{"a.json", `{"nodename":"x"}`, `did you mean "node_name"?`},
		{"a.json", `{"tls":{"verify_incoming":true}}`, `unknown key "tls.verify_incoming" (did you mean "`},
		{"a.hcl", "ports { http = 1 }\nports { dns = 2 }", "more than once"},
		{"a.hcl", "node_meta { a = \"1\" }\nnode_meta { b = \"1\" }", "more than once"},
		{"a.hcl", "\nserver = yes", "a.hcl:2: not valid HCL"},
		{"a.hcl", `ports { http = 1.5 }`, "must be a whole number"},
		{"a.json", "{\n\"server\": true,,\n}", "a.json:2: not valid JSON: there is a comma too many"},
		{"a.json", `{} x`, "not valid JSON"},
		{"a.json", `[]`, "must be an object"},
		{"a.json", `{"bootstrap":true}`, `"bootstrap" needs "server"`},
		{"a.json", `{"bootstrap_expect":3}`, `needs "server"`},
		{"a.json", `{"server":true,"bootstrap":true,"bootstrap_expect":3}`, "cannot be used together"},
		{"a.json", `{"datacenter":"a b"}`, `key "datacenter"`},
		{"a.json", `{"node_id":"x"}`, "UUID"},
		{"a.json", `{"bind_addr":""}`, "exactly one IP"},
		{"a.json", `{"bind_addr":"127.0.0.1 127.0.0.2"}`, "exactly one IP"},
		{"a.json", `{"bind_addr":"unix:///x"}`, "IP address"},
		{"a.json", `{"bind_addr":"host"}`, "IP address"},
		{"a.json", `{"advertise_addr":"0.0.0.0"}`, "other agents cannot connect"},
		{"a.json", `{"advertise_addr_wan":"::"}`, "other agents cannot connect"},
		{"a.json", `{"client_addr":"unix:///x"}`, "client_addr"},
		{"a.json", `{"addresses":{"dns":"unix:///x"}}`, "unix socket"},
		{"a.json", `{"addresses":{"rpc":"0.0.0.0"}}`, "rpc_auth_key"},
		{"a.json", `{"ports":{"http":8600}}`, `keys "ports.dns" and "ports.http" both use port`},
		{"a.json", `{"ports":{"rpc":8301},"client_addr":"127.0.0.1"}`, "both use port"},
		{"a.json", `{"ports":{"server":0}}`, "ports.server"},
		{"a.json", `{"ports":{"serf_lan":-1}}`, "ports.serf_lan"},
		{"a.json", `{"ports":{"http":70000}}`, "65535"},
		{"a.json", `{"serf_lan_allowed_cidrs":["x"]}`, "CIDR"},
		{"a.json", `{"tls_min_version":"tls9"}`, "TLSv1_2"},
		{"a.json", `{"tls_cipher_suites":"TLS_RSA_WITH_AES_128_CBC_SHA"}`, "cipher suite"},
		{"a.json", `{"encrypt":"!!!"}`, "not valid base64"},
		{"a.json", `{"encrypt":"aGVsbG8="}`, "16, 24 or 32 bytes"},
		{"a.json", `{"tls":{"https":{"verify_server_hostname":true}}}`, "not allowed in this stanza"},
		{"a.json", `{"cert_file":"x"}`, `key "cert_file" is set, but "key_file" is not`},
		{"a.json", `{"verify_outgoing":true}`, `key "verify_outgoing" is true, so "ca_file"`},
		{"a.json", `{"verify_server_hostname":true}`, "ca_file"},
		{"a.json", `{"verify_outgoing":true,"ca_file":"ca.pem","server":true,"tls":{"internal_rpc":{"require_post_quantum":true}}}`, "on servers verify_incoming, too"},
		{"a.json", `{"tls":{"internal_rpc":{"require_post_quantum":true}}}`, "verify_outgoing must be true"},
		{"a.json", `{"verify_incoming":true,"ca_file":"x"}`, "cert_file"},
		{"a.json", `{"connect":{"ca_config":{"cluster_id":"a b"}}}`, "must be a UUID"},
		{"a.json", `{"unix_sockets":{"mode":"999"}}`, "octal"},
		{"a.json", `{"http_config":{"response_headers":{"a":"b\u0000"}}}`, "not allowed in headers"},
		{"a.hcl", "verify_incoming =", "a key has no value"},
		{"a.json", `{"authority":{"renew_expired_for":"0s"}}`, "must be greater than zero"},
		{"a.txt", `{}`, ".json or .hcl"},
	} {
		_, err := loadText(t, tc.file, tc.text)
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: error %v, want %q", tc.text, err, tc.want)
		}
	}
}

// What is wrong here does not stop an agent: it runs without the setting or the definition. The
// validate command reports it as an error.
func TestFaults(t *testing.T) {
	for _, tc := range []struct{ file, text, want string }{
		{"a.json", `{"services":[{"name":"a","check":{"script":"x"}}]}`, `key "services[0].check.script" was removed; use "args"`},
		{"a.json", `{"service":{"name":"a","checks":[{"script":"x"}]}}`, `key "service.checks[0].script" was removed; use "args"`},
		{"a.json", `{"services":[{"name":"a","check":{"intreval":1}}]}`, `unknown key "services[0].check.intreval" (did you mean "services[0].check.interval"?)`},
		{"a.hcl", "\nservice \"a\" { name = \"x\" }", `a.hcl:2: unknown key "service.a"`},
		{"a.json", `{"server":"true"}`, `key "server" must be true or false, not a string`},
		{"a.json", `{"ports":{"http":"8500"}}`, "must be a whole number"},
		{"a.json", `{"retry_interval":5}`, "must be a duration"},
		{"a.json", `{"retry_interval":"5"}`, "must be a duration"},
		{"a.json", `{"retry_join":"x"}`, "must be a list of strings"},
		{"a.json", `{"bootstrap_expect":-1}`, "negative"},
		{"a.json", `{"raft_protocol":2}`, "must be 3"},
		{"a.json", `{"protocol":9}`, "must be 2 to 3; the agent uses 2"},
		{"a.json", `{"log_level":"loud"}`, "log_level"},
		{"a.json", `{"advertise_addr_ipv4":"::1"}`, "must be an IPv4 address"},
		{"a.json", `{"alt_domain":"service.x"}`, "alt_domain"},
		{"a.json", `{"performance":{"raft_multiplier":11}}`, "must be 0 to 10; the agent runs without it"},
		{"a.json", `{"raft_logstore":{"wal":{"segment_size_mb":0}}}`, "1 to 1024"},
		{"a.json", `{"server":true,"raft_logstore":{"backend":"x"}}`, "must be one of"},
		{"a.json", `{"raft_snapshot_interval":"0s"}`, "greater than zero"},
		{"a.json", `{"max_query_time":"0s"}`, "greater than zero"},
		{"a.hcl", `ca_file = "a" check { name = "a" ttl = "1s" ca_file = "b" }`, `unknown key "check.ca_file"`},
		{"a.json", `{"limits":{"kv_max_value_size":4294967296}}`, "out of range"},
		{"a.json", `{"http_config":{"read_header_timeout":"-1s"}}`, "must not be negative"},
		{"a.json", `{"autopilot":{"max_trailing_logs":-1}}`, "0 or more"},
		{"a.json", `{"server":true,"advertise_reconnect_timeout":"1h"}`, "client agents only"},
		{"a.json", `{"server_rejoin_age_max":"1h"}`, "6h"},
		{"a.json", `{"node_meta":{"consul-x":"y"}}`, "reserved"},
		{"a.json", `{"node_meta":{"a b":"y"}}`, "node_meta"},
		{"a.json", `{"check_output_max_size":0}`, "1 or more"},
		{"a.json", `{"gossip_lan":{"probe_interval":"0s"}}`, "greater than zero"},
		{"a.json", `{"http_config":{"allowed_hosts":["ui.example.com","https://ui.example.com"]}}`, "not a name such as"},
		{"a.json", `{"http_config":{"allowed_hosts":["*"]}}`, "not a name such as"},
		{"a.json", `{"ui_config":{"content_path":"/a/../b"}}`, "ui_config.content_path"},
		{"a.json", `{"ui_content_path":"/v1/ui"}`, "must not begin with /v1/"},
		{"a.json", `{"retry_join":["10.0.0.1","provider=nowhere"]}`, `provider "nowhere" is not part of Lictor`},
		{"a.json", `{"client_addr":"127.0.0.1 localhost"}`, `"localhost" is not an IP address; the agent runs without it`},
		{"a.json", `{"serf_lan_allowed_cidrs":["10.0.0.0/8","x"]}`, "CIDR"},
		{"a.json", `{"tls_cipher_suites":"TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"}`, `"TLS_RSA_WITH_AES_128_CBC_SHA" is not a supported cipher suite`},
		{"a.json", `{"auto_encrypt":{"allow_tls":true}}`, "is for servers only"},
		{"a.json", `{"domain":""}`, `key "domain" is empty; the agent uses "consul."`},
		{"a.json", `{"retry_join_ec2":{"tag_key":"a"}}`, `key "retry_join_ec2" was removed; use "retry_join"`},
	} {
		wantFault(t, tc.file, tc.text, tc.want)
	}
}

// wantFault checks that an agent starts in spite of what is wrong in a file, and says it, and that
// the validate command refuses the file.
func wantFault(t *testing.T, file, text, want string) {
	t.Helper()
	c, err := loadText(t, file, text)
	if err != nil {
		t.Errorf("%s: the agent does not start: %v", text, err)
	} else if said := strings.Join(c.Faults, "\n"); !strings.Contains(said, want) || !strings.Contains(said, "; the agent ") {
		t.Errorf("%s: faults %q, want %q", text, c.Faults, want)
	}
	if _, err := LoadPaths([]string{write(t, file, text), write(t, "data.hcl", `data_dir = "x"`)}, ""); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: the validate command says %v, want %q", text, err, want)
	}
}

// Values that have a meaning in Consul, though they look odd.
func TestOddValues(t *testing.T) {
	c, err := loadText(t, "a.json", `{"server":true,"advertise_addr":"","serf_lan":"","retry_max":-1,"retry_max_wan":-1,"log_rotate_bytes":-1,"log_rotate_max_files":-2,
		"limits":{"http_max_conns_per_client":-1,"rpc_max_conns_per_client":0,"rpc_max_burst":0,"rpc_rate":5,"kv_max_value_size":0,"txn_max_req_len":-1},
		"raft_trailing_logs":0,"raft_snapshot_threshold":-1,"raft_min_free_disk_mb":-1,"performance":{"raft_multiplier":0},"http_config":{"max_header_bytes":-1},"session_ttl_min":"0s",
		"disable_kv_key_validation":true,"recursors":[],"services":[],"node_meta":{"version":2},"ports":{"sidecar_min_port":0}}`)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.Faults)+len(c.Warnings) > 0 {
		t.Errorf("faults %q, warnings %q", c.Faults, c.Warnings)
	}
	l, r := c.Limits, c.Server.Raft
	if l.HTTPMaxConnsPerClient != -1 || l.RPCMaxConnsPerClient != -1 || l.RPCMaxBurst != 1000 || l.KVMaxValueSize != 512<<10 || l.TxnMaxReqLen != 512<<10 {
		t.Errorf("%+v", l)
	}
	if r.TrailingLogs != 10240 || r.SnapshotThreshold != 16384 || r.MinFreeDiskMB != 0 || r.Multiplier != 0 || c.HTTP.MaxHeaderBytes != 0 {
		t.Errorf("%+v", r)
	}
	if c.Network.AdvertiseLAN.String() != "10.1.2.3" || c.Join.RetryMaxLAN != 0 || c.Log.RotateBytes != 0 || c.Log.RotateMaxFiles != -1 || c.Node.Meta["version"] != "2" {
		t.Errorf("%+v %+v %+v", c.Network, c.Join, c.Log)
	}
}

func TestAllProblemsAtOnce(t *testing.T) {
	_, err := loadText(t, "a.json", "{\n\"serber\":1,\n\"ports\":{\"http\":\"x\"},\n\"datacenter\":\"?\"}")
	if err == nil || strings.Count(err.Error(), "\n") != 2 {
		t.Errorf("%v", err)
	}
	// If a file cannot be read, there are no errors about missing keys: that file may have
	// them.
	for file, text := range map[string]string{"a.json": "{,}", "a.hcl": "x = \"", "a.txt": "{}"} {
		if _, err := LoadPaths([]string{write(t, file, text)}, ""); err == nil || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v", file, err)
		}
	}
	if _, err := LoadPaths([]string{"/nonexistent"}, ""); err == nil || strings.Contains(err.Error(), "\n") {
		t.Error(err)
	}
}

func TestLocalRPCGivesWayUnlessConfigured(t *testing.T) {
	for _, tc := range []struct {
		text      string
		byDefault bool
		rpc       []string
	}{
		{`{}`, true, []string{"127.0.0.1:8400"}},
		{`{"ports":{"http":8400}}`, true, nil},
		{`{"ports":{"rpc":8400}}`, false, []string{"127.0.0.1:8400"}},
		{`{"addresses":{"rpc":"127.0.0.1"}}`, false, []string{"127.0.0.1:8400"}},
		{`{"rpc_auth_key":"k"}`, false, []string{"127.0.0.1:8400"}},
	} {
		c, err := loadText(t, "a.json", tc.text)
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		if c.Listeners.OptionalRPC != tc.byDefault || !slices.Equal(c.Listeners.RPC, tc.rpc) {
			t.Errorf("%s: %+v", tc.text, c.Listeners)
		}
	}
}

func TestHTTPSWithoutCertificateIsOff(t *testing.T) {
	c, err := loadText(t, "a.json", `{"ports":{"https":8501}}`)
	if err != nil || c.Listeners.HTTPS != nil {
		t.Errorf("%v %v", c, err)
	}
}

func TestDetectAdvertise(t *testing.T) {
	for addrs, want := range map[string]string{
		"127.0.0.1 8.8.8.8":           "no private IPv4",
		"10.0.0.1 192.168.0.1":        "several private IPv4",
		"127.0.0.1 100.64.0.1 fe80::": "announces 100.64.0.1",
		"127.0.0.1 169.254.0.1 ::1":   "announces 169.254.0.1",
		"127.0.0.1 ::1 fe80::1":       "announces 127.0.0.1",
		"127.0.0.1 ::1 fd00::1":       "no private IPv4",
		"127.0.0.1 ::1 3fff::1":       "no private IPv4",
	} {
		e := testEnv(strings.Fields(addrs)...)
		c, err := loadArgs(t, e, "-data-dir", t.TempDir())
		got := fmt.Sprint(err)
		if err == nil {
			got = "announces " + c.Network.AdvertiseLAN.String()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %q", addrs, got, want)
		}
		// For another machine, a missing address is no error.
		e.mayBeOtherMachine = true
		c, err = loadArgs(t, e, "-data-dir", t.TempDir())
		if err != nil || strings.Contains(want, "private") != strings.Contains(fmt.Sprint(c.Missing), want) {
			t.Errorf("%s, for another machine: %v", addrs, err)
		}
	}
}

func TestTemplateWithoutAnAddress(t *testing.T) {
	const nothing = `{{ GetInterfaceIP \"none0\" }}`
	c, err := loadText(t, "a.json", `{"advertise_addr":"`+nothing+`","advertise_addr_wan":"`+nothing+`"}`)
	if err != nil {
		t.Fatal(err)
	}
	if n := c.Network; n.AdvertiseLAN.String() != "10.1.2.3" || n.AdvertiseWAN.String() != "10.1.2.3" {
		t.Errorf("announces %s and %s", n.AdvertiseLAN, n.AdvertiseWAN)
	}
	if len(c.Warnings) != 2 || !strings.Contains(c.Warnings[0], `key "advertise_addr": the template finds no address on this machine; the agent advertises 10.1.2.3`) {
		t.Errorf("%q", c.Warnings)
	}
	// For bind_addr it is an error, because the default would open the agent on all addresses.
	path := write(t, "a.json", `{"bind_addr":"`+nothing+`"}`)
	if _, err := loadArgs(t, testEnv(), "-data-dir", t.TempDir(), "-config-file", path); err == nil || !strings.Contains(err.Error(), `key "bind_addr" must be exactly one IP address, but the template finds 0`) {
		t.Errorf("%v", err)
	}
	e := testEnv()
	e.mayBeOtherMachine = true
	if _, err := loadArgs(t, e, "-data-dir", t.TempDir(), "-config-file", path); err != nil {
		t.Errorf("for another machine: %v", err)
	}
}

func TestNoErrorHoldsASecret(t *testing.T) {
	const canary = "CANARY-7f3a"
	quoted, _ := json.Marshal(canary)
	bad := []string{string(quoted), `[` + string(quoted) + `]`, `{"a":` + string(quoted) + `}`, `{` + string(quoted) + `:1}`, `[[` + string(quoted) + `]]`,
		string(quoted) + ` ` + string(quoted), string(quoted[:len(quoted)-1]), `71337133713371337133`}
	// The name of the temporary folder and the addresses that fmt prints have random digits, which may equal those of the secret number.
	randomDigits := regexp.MustCompile(regexp.QuoteMeta(filepath.Dir(t.TempDir())) + `|\b0x[0-9a-f]{6,16}\b`)
	secrets := 0
	schema().walk(func(f *field) {
		if f.kind != kindSecret || strings.HasPrefix(f.path, "service") || strings.HasPrefix(f.path, "check") || strings.HasPrefix(f.path, "watches") {
			return
		}
		secrets++
		for _, v := range bad {
			text := v
			parts := strings.Split(f.path, ".")
			for i := len(parts) - 1; i >= 0; i-- {
				text = `{"` + parts[i] + `":` + text + `}`
			}
			c, err := loadText(t, "a.json", text)
			said := fmt.Sprint(err)
			if c != nil {
				said += fmt.Sprint(c.Faults, c.Warnings, c.DebugMap()) + fmt.Sprintf("%v %+v %#v", c.Gossip, c.HTTP, c.settings)
			}
			if strings.Contains(said, canary) || strings.Contains(randomDigits.ReplaceAllString(said, ""), "7133") {
				t.Errorf("%s: leaks: %s", text, said)
			}
			hcl := strings.ReplaceAll(f.path, ".", " { ") + " = " + v + strings.Repeat(" }", strings.Count(f.path, "."))
			if _, err := loadText(t, "a.hcl", hcl); err != nil && strings.Contains(err.Error(), canary) {
				t.Errorf("%s: leaks: %v", hcl, err)
			}
		}
	})
	if secrets < 10 {
		t.Errorf("only %d secret keys", secrets)
	}
}

func TestSecret(t *testing.T) {
	s := NewSecret([]byte("CANARY"))
	type holder struct {
		Secret Secret
		inner  Secret
	}
	h := holder{s, s}
	marshalled, _ := json.Marshal(h)
	var logged strings.Builder
	slog.New(slog.NewJSONHandler(&logged, nil)).Info("x", "s", s, "inner", fmt.Sprint(h.inner))
	for _, text := range []string{fmt.Sprintf("%v %+v %#v %s %q %x %d", s, s, s, s, s, s, s), fmt.Sprintf("%v %+v %#v", h, h, h), string(marshalled), logged.String()} {
		if strings.Contains(text, "CANARY") || strings.Contains(text, "43414e415259") {
			t.Errorf("leaks: %s", text)
		}
	}
	if !s.Equal(NewSecret([]byte("CANARY"))) || s.Equal(Secret{}) || (Secret{}).Equal(Secret{}) || !(Secret{}).Empty() || s.Empty() {
		t.Error("Equal or Empty is wrong")
	}
	s.Bytes()[0] = 'x'
	if string(s.Bytes()) != "CANARY" {
		t.Error("Bytes hands out its own memory")
	}
}

func TestLegacyTLS(t *testing.T) {
	c, err := loadText(t, "a.json", `{"verify_incoming":true,"verify_incoming_rpc":false,"ca_file":"a","cert_file":"b","key_file":"c",
		"verify_server_hostname":true,"tls_min_version":"tls13","tls":{"https":{"verify_incoming":false,"ca_file":"d"}}}`)
	if err != nil {
		t.Fatal(err)
	}
	if r := c.TLS.InternalRPC; !r.VerifyIncoming || !r.VerifyOutgoing || r.MinVersion != "TLSv1_3" || r.CAFile != "a" {
		t.Errorf("%+v", r)
	}
	if h := c.TLS.HTTPS; h.VerifyIncoming || h.CAFile != "d" || h.CertFile != "b" {
		t.Errorf("%+v", h)
	}
	if u := c.TLSUtil(); u.Domain != "consul" || u.InternalRPC.CertFile != "b" || !u.InternalRPC.VerifyServerHostname {
		t.Errorf("%+v", u)
	}
}

func TestDiff(t *testing.T) {
	key := func(b byte) string { return base64.StdEncoding.EncodeToString([]byte(strings.Repeat(string(b), 32))) }
	dir := t.TempDir()
	read := func(text string) *Config {
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	a := read(`{"encrypt":"` + key('a') + `","log_level":"info","node_meta":{"a":"1"}}`)
	b := read(`{"encrypt":"` + key('b') + `","log_level":"warn","node_meta":{"a":"2"},"pid_file":"p","ports":{"http":9},"limits":{"rpc_rate":3},"dns_config":{"only_passing":true},"ca_file":"x"}`)
	reload, restart := Diff(a, b)
	if want := []string{"dns_config.only_passing", "encrypt", "limits.rpc_rate", "log_level", "node_meta", "ports.http", "tls.defaults.ca_file"}; !slices.Equal(reload, want) {
		t.Errorf("reloadable %v, want %v", reload, want)
	}
	if want := []string{"pid_file"}; !slices.Equal(restart, want) {
		t.Errorf("restart %v, want %v", restart, want)
	}
	if r, s := Diff(b, b); r != nil || s != nil {
		t.Errorf("same: %v %v", r, s)
	}
	if b.DebugMap()["encrypt"] != "hidden" {
		t.Errorf("%v", b.DebugMap()["encrypt"])
	}
}

func TestCheckMachine(t *testing.T) {
	c, err := loadText(t, "a.json", fmt.Sprintf(`{"bind_addr":"10.9.9.9","pid_file":%q}`, filepath.Join(write(t, "file", ""), "x.pid")))
	if err != nil {
		t.Fatal(err)
	}
	warnings, err := checkMachine(c, testEnv(), time.Now())
	if err == nil || !strings.Contains(err.Error(), "pid_file") {
		t.Errorf("%v, want an error about pid_file", err)
	}
	if len(warnings) != 1 || !strings.Contains(warnings[0], "10.9.9.9 is not an address of this machine") {
		t.Errorf("%q", warnings)
	}
	c, err = loadText(t, "a.json", `{"bind_addr":"127.0.0.5"}`)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := checkMachine(c, testEnv(), time.Now()); err != nil {
		t.Error(err)
	}
}

func TestPaths(t *testing.T) {
	if _, err := LoadPaths([]string{"/nonexistent/a.json"}, ""); err == nil || !strings.Contains(err.Error(), "open failed on /nonexistent/a.json") {
		t.Error(err)
	}
	if _, err := LoadPaths(nil, "toml"); err == nil || !strings.Contains(err.Error(), "config-format") {
		t.Error(err)
	}
	path := write(t, "plain", `data_dir = "/tmp" bind_addr = "127.0.0.1"`)
	if _, err := LoadPaths([]string{path}, "hcl"); err != nil {
		t.Error(err)
	}
	dir := t.TempDir()
	expect.Supported(t, os.Symlink(filepath.Join(dir, "gone"), filepath.Join(dir, "a.json")))
	if _, err := LoadPaths([]string{dir}, ""); err == nil || !strings.Contains(err.Error(), "open failed") {
		t.Error(err)
	}
}

// An entry of a folder that cannot be opened is an error only if its name would make the agent read it.
func TestBrokenEntriesInAFolder(t *testing.T) {
	for _, row := range []struct {
		name, format string
		isRead       bool
	}{{"a.hcl.previous", "", false}, {".keep", "", false}, {"a.hcl", "", true}, {"a.hcl.previous", "hcl", true}} {
		for _, target := range []string{"gone", row.name} {
			dir := filepath.Dir(write(t, "agent.hcl", `data_dir = "/tmp" bind_addr = "127.0.0.1"`))
			expect.Supported(t, os.Symlink(target, filepath.Join(dir, row.name)))
			if _, err := LoadPaths([]string{dir}, row.format); (err != nil) != row.isRead {
				t.Errorf("%+v, a link to %s: %v", row, target, err)
			}
		}
	}
}

func FuzzLoadJSON(f *testing.F) {
	for _, s := range []string{`}`, `,"server":1}`, `:{}}`, `[[[`, `,"ports":{"http":8500.5},"acl":{"tokens":[1]}}`, "\n,,", `{"a":null}`, "\xff"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) { fuzz(t, "json", `{"encrypt":"CANARY-7f3a"`, data) })
}

func FuzzLoadHCL(f *testing.F) {
	for _, s := range []string{"", "\nserver = 1", "= 3", "\n}", "\nports {", "\nx = <<A\nA", "\nservice \"a\" {}", "\"${", "\n/*", "\nx = 09", "\xff"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, data []byte) { fuzz(t, "hcl", `encrypt = "CANARY-7f3a"`, data) })
}

func fuzz(t *testing.T, format, head string, data []byte) {
	if strings.Contains(string(data), "CANARY") {
		return
	}
	for _, text := range []string{head + string(data), string(data)} {
		p := &problems{}
		root := newObject(place{})
		p.mergeText(root, "a."+format, format, []byte(text))
		p.fillLegacyTLS(root)
		if said := fmt.Sprint(p.found); strings.Contains(said, "CANARY") {
			t.Errorf("leaks: %s", said)
		}
	}
}

// A tag with a key that does not exist would leave its field empty for ever.
func TestTagsNameKeys(t *testing.T) {
	var walk func(reflect.Type)
	walk = func(typ reflect.Type) {
		for f := range typ.Fields() {
			key := f.Tag.Get("key")
			if key != "" && schema().lookup(strings.TrimSuffix(key, ".cluster_id")) == nil { // connect.ca_config has any keys
				t.Errorf("%s.%s: there is no key %q", typ, f.Name, key)
			}
			if f.Type.Kind() == reflect.Struct {
				walk(f.Type)
			}
		}
	}
	walk(reflect.TypeFor[Config]())
}

// The agent replaces a value that is out of range with the default, so that must be in range.
func TestDefaultsAreInRange(t *testing.T) {
	b := &builder{problems: &problems{}, tree: clone(defaults()), defaults: defaults()}
	b.checkObject(schema(), b.tree, "", warnOfNoEffect)
	schema().walk(func(f *field) {
		if !regexp.MustCompile(`^(>0|\d+\.\.\d*)?$`).MatchString(f.limits) {
			t.Errorf("%s: %q is neither a flag nor a range", f.path, f.limits)
		}
		b.checkRange(f)
	})
	if err := b.refusals(); err != nil {
		t.Error(err)
	}
}

func TestFilesForConnections(t *testing.T) {
	for files, want := range map[int]int{1: 1, 200: 100, 512: 384, 1024: 896, 16384: 14336, 1 << 20: 1<<20 - 8192} {
		if got := filesForConns(files); got != want {
			t.Errorf("%d connections with %d files, want %d", got, files, want)
		}
	}
}

func TestIPv6AddressForOtherDatacenters(t *testing.T) {
	const lan = `advertise_addr_ipv6 = "fd00::6", `
	for text, want := range map[string]string{
		`advertise_addr_ipv4 = "10.0.0.4"`:              "",
		lan:                                             "fd00::6",
		lan + `advertise_addr = "fd00::1"`:              "fd00::6",
		lan + `advertise_addr_wan = "192.0.2.1"`:        "fd00::6",
		lan + `advertise_addr_wan = "2001:db8::1"`:      "2001:db8::1",
		lan + `advertise_addr_wan_ipv6 = "2001:db8::6"`: "2001:db8::6",
	} {
		c, err := loadText(t, "a.hcl", text, "-data-dir", t.TempDir(), "-bind", "127.0.0.1")
		if err != nil {
			t.Fatal(err)
		}
		if got := c.Network.TaggedAddrs["wan_ipv6"]; got != want {
			t.Errorf("%s: wan_ipv6 is %q, want %q", text, got, want)
		}
	}
}
