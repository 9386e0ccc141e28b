package agent

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"lictor/command/clitest"
	"lictor/tlsutil"
)

func TestValidateOfServicesAlone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "web.hcl"), []byte(`service { name = "web" }`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := clitest.Run(t, nil, nil, "validate", dir); got.Status != 1 || !strings.Contains(got.ErrOut, "use -partial") {
		t.Errorf("%+v", got)
	}
}

func TestValidateOfARegionThatAmazonCannotHave(t *testing.T) {
	t.Setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
	dir := t.TempDir()
	text := `server = true data_dir = "` + filepath.ToSlash(dir) + `" backup { s3 { bucket = "backups" region = "site_1" } }`
	if err := os.WriteFile(filepath.Join(dir, "a.hcl"), []byte(text+` bind_addr = "127.0.0.1"`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := clitest.Run(t, nil, nil, "validate", dir); got.Status != 1 || !strings.Contains(got.ErrOut, "invalid input region") {
		t.Errorf("%+v", got)
	}
}

// The last line and the exit status agree with the warnings before them.
func TestValidateOfWhatWouldNotStart(t *testing.T) {
	t.Parallel()
	const incomplete = "bind_addr = \"127.0.0.1\"\njoin_token_file = \"token\""
	for _, tt := range []struct {
		settings, flag string
		status         int
		out            string
	}{
		{`bind_addr = "127.0.0.1"`, "", 0, "Configuration is valid!\n"},
		{`bind_addr = "127.0.0.1" server = true backup { s3 { bucket = "b" region = "site_1" endpoint = "https://s3.test" } }`, "", 0,
			"Configuration is valid!\n"},
		{incomplete, "", 2, ""},
		{incomplete, "-quiet", 2, ""},
		{`server = true bind_addr = "127.0.0.1" acl { default_policy = "deny" }`, "-partial", 0, "Configuration is valid, but not complete.\n"},
		{incomplete, "-partial", 0, "Configuration is valid, but not complete.\n"},
		{`bind_addr = "198.51.100.77"`, "", 0, "Configuration is valid for another machine, but not for this one.\n"},
		{`bind_addr = "{{ GetInterfaceIP \"none0\" }}"`, "", 0, "Configuration is valid for another machine, but not for this one.\n"},
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "a.hcl")
		if err := os.WriteFile(file, []byte(tt.settings+"\ndata_dir = \""+filepath.ToSlash(dir)+"\"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		got := clitest.Run(t, nil, nil, append(clitest.Words("validate "+tt.flag), file)...)
		if got.Status != tt.status || got.Out != tt.out || strings.Contains(got.ErrOut, "would not start") == strings.HasSuffix(tt.out, "!\n") {
			t.Errorf("%s %s: %+v", tt.settings, tt.flag, got)
		}
	}
}

// An agent starts with these files, as Consul does. Only a part of a configuration may be like them.
func TestValidateOfProtectionsWithoutEffect(t *testing.T) {
	t.Parallel()
	for settings, status := range map[string]int{
		`audit { sink "a" { path = "/dev/stdout" } }`:                   2,
		`server = true limits { request_limits { write_rate = 5 } }`:    2,
		`server = true acl { enabled = false default_policy = "deny" }`: 0,
		`acl { default_policy = "deny" }`:                               0,
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"a.hcl": settings, "b.hcl": `bind_addr = "127.0.0.1" data_dir = "` + filepath.ToSlash(dir) + `"`} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for command, want := range map[string]int{"validate": status, "validate -partial": 0} {
			if got := clitest.Run(t, nil, nil, append(clitest.Words(command), dir)...); got.Status != want || strings.Count(got.ErrOut, "has no effect") != 1 {
				t.Errorf("%s of %s: %+v", command, settings, got)
			}
		}
	}
}

// Each setting can stand in a file of its own, or come from a flag. So -partial accepts all subsets of a valid configuration.
func TestValidateOfParts(t *testing.T) {
	t.Parallel()
	dir := filepath.ToSlash(t.TempDir())
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 400})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc2", Domain: "consul", Days: 300})
	if err != nil {
		t.Fatal(err)
	}
	write := func(name string, content []byte) string {
		if err := os.WriteFile(dir+"/"+name, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return dir + "/" + name
	}
	set := func(key, value string) string { return key + " = " + strconv.Quote(value) }
	dataDir, caFile := set("data_dir", dir)+` bind_addr = "127.0.0.1"`, set("ca_file", write("ca.pem", ca.Cert))
	certFile, keyFile := set("cert_file", write("cert.pem", cert.Cert)), set("key_file", write("key.pem", cert.Key))
	const server, join = "server = true", `retry_join = ["127.0.0.1"]`
	for name, settings := range map[string][]string{
		"a service":         {`service { name = "web" }`, `check { name = "up" service_id = "web" ttl = "1m" }`, ""},
		"bootstrap":         {server, "bootstrap = true"},
		"bootstrap_expect":  {server, "bootstrap_expect = 3"},
		"authority":         {server, "authority { enabled = true }"},
		"a join token":      {set("join_token_file", dir+"/token"), join},
		"verify_incoming":   {caFile, certFile, keyFile, "verify_incoming = true"},
		"verify_outgoing":   {caFile, "verify_outgoing = true"},
		"the server's name": {server + " " + certFile + " " + keyFile, caFile, "verify_server_hostname = true", `datacenter = "dc2"`},
		"HTTPS":             {"ports { https = 8501 }", caFile, certFile + " " + keyFile, "tls { https { verify_incoming = true } }"},
		"post-quantum":      {caFile, "verify_outgoing = true", "tls { internal_rpc { require_post_quantum = true } }"},
		"auto_encrypt":      {caFile, join, "auto_encrypt { tls = true }"},
		"allow_tls":         {server, "auto_encrypt { allow_tls = true }"},
		"auto_config":       {caFile, join, `auto_config { enabled = true intro_token = "x" }`},
		"authorization": {
			server, "auto_config { authorization { enabled = true } }", `auto_config { authorization { static { jwks_url = "https://keys.test" } } }`,
		},
		"an own CA": {
			"connect { ca_config { " + set("root_cert", string(ca.Cert)) + " } }", "connect { ca_config { " + set("private_key", string(ca.Key)) + " } }",
		},
		"audit":     {"audit { enabled = true }", `audit { sink "a" { format = "json" } }`, `audit { sink "a" { path = "/dev/stdout" } }`},
		"backups":   {server, `backup { interval = "2h" }`, "backup { " + set("path", dir+"-backups") + " }"},
		"local RPC": {`addresses { rpc = "0.0.0.0" }`, `rpc_auth_key = "0123456789abcdef0123456789abcdef"`},
		"ports":     {"ports { http = 8600 }", "ports { dns = 53 }"},
	} {
		validate := func(command string, settings []string) clitest.Outcome {
			args := clitest.Words(command)
			for i, text := range settings {
				args = append(args, write(strconv.Itoa(i)+".hcl", []byte(text)))
			}
			return clitest.Run(t, nil, nil, args...)
		}
		if got := validate("validate", append(settings, dataDir)); got.Status != 0 {
			t.Errorf("%s: the whole configuration is invalid: %+v", name, got)
		}
		if name == "the server's name" {
			if got := validate("validate -partial", append(settings[:3:3], `datacenter = "dc3"`)); got.Status != 1 {
				t.Errorf("-partial accepts the certificate of another datacenter: %+v", got)
			}
		}
		for subset := 1; subset < 1<<len(settings); subset++ {
			var part []string
			for i, text := range settings {
				if subset&(1<<i) != 0 {
					part = append(part, text)
				}
			}
			if got := validate("validate -partial", part); got.Status != 0 {
				t.Errorf("%s: -partial refuses %.200q: %s", name, part, got.ErrOut)
			}
		}
	}
}

// No further setting makes these valid, so -partial refuses them too.
func TestValidateOfWrongParts(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`service { port = 80 }`:                                  "name",
		`encrypt = "short"`:                                      "base64",
		`server = false bootstrap_expect = 3`:                    `needs "server"`,
		`server = false auto_encrypt { allow_tls = true }`:       "servers only",
		`ports { http = 8600 dns = 8600 }`:                       "both use port",
		`verify_incoming = true ca_file = "/nonexistent/ca.pem"`: "/nonexistent",
		`audit { enabled = true sink "a" { path = "/tmp/" } }`:   "must be a file path",
		`server = true backup { interval = "0s" }`:               "at least",
	} {
		file := filepath.Join(t.TempDir(), "a.hcl")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := clitest.Run(t, nil, nil, "validate", "-partial", file); got.Status != 1 || !strings.Contains(got.ErrOut, want) {
			t.Errorf("%s: %+v, want %q", text, got, want)
		}
	}
}
