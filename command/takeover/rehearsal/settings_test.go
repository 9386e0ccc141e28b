package rehearsal

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/agent/acl"
	"lictor/agent/config"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// consulCluster is a cluster with a server s1 and the clients c1 and c2. The command asks c1. No request leaves the process.
type consulCluster struct {
	*cluster
	defaultPolicy acl.Level
	shown         map[string]string // the DebugConfig of each agent that answers
	answers       map[string]string // by path, in place of Lictor's
	anonymous     func(body string) string

	mu       sync.Mutex
	gotToken []string // the hosts
}

const (
	management = "5ec2e700-0000-4000-8000-000000000002"
	denies     = `"ACLsEnabled": true, "ACLDefaultPolicy": "deny"`
	permits    = `"ACLsEnabled": true, "ACLDefaultPolicy": "allow"`
)

var agentAt = map[string]string{"192.0.2.1": "s1", "192.0.2.2": "c1", "192.0.2.3": "c2"}

func newConsulCluster(t *testing.T) *consulCluster {
	c := &consulCluster{cluster: newCluster(t), defaultPolicy: acl.Deny, shown: map[string]string{"s1": denies, "c1": denies, "c2": denies}}
	c.anonymous = func(body string) string { return body }
	var list []string
	for addr, name := range agentAt {
		role := map[byte]string{'s': "consul", 'c': "node"}[name[0]]
		list = append(list, fmt.Sprintf(`{"Name": %q, "Addr": %q, "Status": 1, "Tags": {"role": %q, "acls": "1", "build": "1.21.4:a"}}`, name, addr, role))
	}
	c.answers = map[string]string{
		"/v1/agent/members":               "[" + strings.Join(list, ",") + "]",
		"/v1/operator/raft/configuration": `{"Servers": [{"Address": "192.0.2.1:8300"}]}`,
	}
	c.index++
	token := &wire.ACLToken{AccessorID: wire.ACLAnonymousAccessor, SecretID: wire.ACLAnonymousSecret}
	if err := c.machine.State().ACLTokenSet(c.index, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}}); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *consulCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, hasToken := agentAt[r.URL.Hostname()], r.Header.Get(tokenHeader) != ""
	if hasToken {
		c.mu.Lock()
		c.gotToken = append(c.gotToken, name)
		c.mu.Unlock()
		r.Header.Del(tokenHeader)
	}
	switch path := r.URL.Path; {
	case path == "/v1/agent/self" && c.shown[name] == "":
		http.Error(w, "Permission denied", http.StatusForbidden)
	case path == "/v1/agent/self":
		fmt.Fprintf(w, `{"Config": {"NodeName": %q}, "DebugConfig": {%s}}`, name, c.shown[name])
	case c.answers[path] != "":
		io.WriteString(w, c.answers[path])
	case hasToken:
		c.cluster.ServeHTTP(w, r)
	default:
		enforcing, _ := (&standby{state: c.machine.State()}).enforcing(c.defaultPolicy, "") // newCluster has made such an API already
		answer, _, err := enforcing.get(r.Context(), path, "")
		if err != nil {
			http.Error(w, err.Error(), status(err))
			return
		}
		body, _ := json.Marshal(answer)
		io.WriteString(w, c.anonymous(string(body)))
	}
}

func (c *consulCluster) api(scheme string) API {
	api := API{Client: &http.Client{Transport: inprocess.RoundTripper(c)}, URL: url.URL{Host: "192.0.2.2:8500"}}
	api.URL.Scheme, api.Unverified = strings.CutPrefix(scheme, "unverified ")
	return api.withToken(management)
}

func (c *consulCluster) compare(scheme string, opts Options) *Report {
	c.t.Helper()
	r, err := CompareSettings(c.t.Context(), c.api(scheme), opts)
	if err != nil {
		c.t.Fatal(err)
	}
	return r
}

func serverFiles(t *testing.T, hcl string) Options {
	file := filepath.Join(t.TempDir(), "a.hcl")
	if err := os.WriteFile(file, []byte(`data_dir = "/d", server = true, `+hcl), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.LoadPaths([]string{file}, "")
	if err != nil {
		t.Fatal(err)
	}
	return Options{Servers: c}
}

// withMethod gives a cluster an auth method. config has the members of its Config, in JSON.
func withMethod(methodType, config string) func(*consulCluster) {
	return func(c *consulCluster) {
		c.answers["/v1/acl/auth-methods"] = `[{"Name": "a", "Type": "` + methodType + `"}]`
		c.answers["/v1/acl/auth-method/a"] = `{"Config": {` + config + `}}`
	}
}

func withOIDC(config string) func(*consulCluster) {
	return withMethod("oidc", config+`, "OIDCDiscoveryURL": "https://idp.example", "OIDCClientID": "id",
		"AllowedRedirectURIs": ["http://localhost:8550/oidc/callback"]`)
}

func TestSettingsThatStop(t *testing.T) {
	t.Parallel()
	permissive := func(c *consulCluster) { c.defaultPolicy, c.shown["s1"] = acl.Write, permits }
	silent := func(c *consulCluster) { c.defaultPolicy, c.shown["s1"] = acl.Write, "" }
	withLine, withoutLine := serverFiles(t, `acl { enabled = true, default_policy = "allow" }`), serverFiles(t, `acl { enabled = true }`)
	release := func(v string) func(*consulCluster) {
		return func(c *consulCluster) { c.shown["s1"] = denies + `, "Version": "` + v + `"` }
	}
	exempt := serverFiles(t, `acl { enabled = true, default_policy = "deny" }, ports { https = 8501 }
		ca_file = "a", cert_file = "b", key_file = "c", verify_incoming = true, verify_incoming_https = false`)
	for name, test := range map[string]struct {
		change func(*consulCluster)
		opts   Options
		want   string
	}{
		"all deny":                      {change: func(*consulCluster) {}},
		"1.14 exempts HTTPS":            {release("1.14.4"), exempt, "verify_incoming_https [s1]"},
		"1.10 does not":                 {change: release("1.10.11"), opts: exempt},
		"a server permits":              {change: permissive, want: "acl.default_policy [s1]"},
		"its files lack the line":       {change: permissive, opts: withoutLine, want: "acl.default_policy [s1]"},
		"its files have the line":       {change: permissive, opts: withLine},
		"its files say deny":            {permissive, serverFiles(t, `acl { enabled = true, default_policy = "deny" }`), "acl.default_policy [s1]"},
		"the operator accepts it":       {change: permissive, opts: Options{Accept: []string{"acl.default_policy"}}},
		"a server that is silent":       {change: silent, want: "acl.default_policy [the servers]"},
		"a silent server with the line": {change: silent, opts: withLine},
		"another client permits":        {change: func(c *consulCluster) { c.shown["c2"] = permits }, want: "acl.default_policy [c2]"},
		"two clients run commands": {change: func(c *consulCluster) {
			c.shown["c1"], c.shown["c2"] = `"DisableRemoteExec": false`, `"DisableRemoteExec": false`
		}, want: "disable_remote_exec [c1 c2]"},
		"a client blocks a misspelled path": {change: func(c *consulCluster) {
			c.shown["c1"], c.shown["c2"] = `"HTTPBlockEndpoints": ["/v1/acl"]`, `"HTTPBlockEndpoints": ["/v1/acls"]`
		}, want: "http_config.block_endpoints [c2]"},
		"a Docker check from the API": {change: func(c *consulCluster) {
			c.answers["/v1/health/state/any"] = `[{"Node": "c2", "CheckID": "a", "Type": "docker"}, {"Node": "ext", "CheckID": "a", "Type": "docker"}]`
		}, want: "docker_container_id [c2]"},
		"an auth method of another type": {change: func(c *consulCluster) {
			c.answers["/v1/acl/auth-methods"] = `[{"Name": "a", "Type": "aws-iam"}]`
		}, want: "auth-methods []"},
		"OIDC with a secret":     {change: withOIDC(`"OIDCClientSecret": "s", "OIDCClientUsePKCE": true, "OIDCClientAssertion": null`)},
		"JWT with leeways":       {change: withMethod("jwt", `"JWKSURL": "https://idp.example", "ClockSkewLeeway": 30000000000, "ExpirationLeeway": "1m"`)},
		"a hidden secret":        {change: withMethod("kubernetes", `"Host": "https://k.example", "ServiceAccountJWT": "<hidden>"`)},
		"OIDC with an assertion": {change: withOIDC(`"OIDCClientAssertion": {"PrivateKey": {"PemKey": "k"}}`), want: "auth-methods []"},
		"OIDC with a newer key":  {change: withOIDC(`"OIDCClientSecret": "s", "BoundNewer": "a"`), want: "auth-methods []"},
		"Consul shows a service to everybody": {change: func(c *consulCluster) {
			c.anonymous = strings.NewReplacer("{}", `{"web": [], "new": []}`).Replace
		}, want: "anonymous []"},
		"Consul admits everybody at a gate": {change: func(c *consulCluster) { c.answers[ownToken] = "{}" }, want: "anonymous []"},
		"a CA with a damaged key": {change: func(c *consulCluster) {
			w := c.machine.State().Begin()
			w.PutConsulObject(1, state.KindCARoot, "id", map[string]any{"ID": "id", "Active": true})
			w.PutConsulObject(1, state.KindCAKey, "id", map[string]any{"ID": "id", "PrivateKey": "damaged"})
			w.Commit()
		}, want: "ca []"},
		"Consul hides a node from everybody": {change: func(c *consulCluster) {
			permissive(c)
			c.anonymous = strings.NewReplacer(`"n1"`, `"new"`).Replace
		}, opts: withLine, want: "anonymous []"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newConsulCluster(t)
			test.change(c)
			r := c.compare("http", test.opts)
			var got []string
			for _, s := range r.Settings {
				if s.Stops {
					got = append(got, fmt.Sprint(s.Key, " ", s.Agents))
				}
			}
			if strings.Join(got, "\n") != test.want || r.Passed() != (test.want == "") {
				t.Errorf("%+v", r)
			}
			notAsked := strings.Join(r.NotAsked, "\n")
			if isSilent := c.shown["s1"] == ""; isSilent != strings.Contains(notAsked, "the settings of") || !strings.Contains(notAsked, "the files of") {
				t.Errorf("not asked: %q", r.NotAsked)
			}
		})
	}
}

// Any program may listen at an address that the command only assumes.
func TestTheTokenGoesOnlyToVerifiedServers(t *testing.T) {
	t.Parallel()
	for scheme, want := range map[string][]string{"http": {"c1"}, "https": {"c1", "s1"}, "unverified https": {"c1"}} {
		c := newConsulCluster(t)
		c.compare(scheme, Options{})
		if got := slices.Compact(slices.Sorted(slices.Values(c.gotToken))); !slices.Equal(got, want) {
			t.Errorf("over %s, the token went to %q", scheme, got)
		}
	}
}

// A client with auto_config runs with ACL settings that are in none of its files.
func TestSettingsFromTheServers(t *testing.T) {
	t.Parallel()
	const (
		fromServers = permits + `, "ACLDownPolicy": "async-cache", "ACLEnableKeyListPolicy": true`
		automatic   = `auto_config { enabled = true, intro_token = "t", server_addresses = ["192.0.2.1"] }, `
	)
	for name, test := range map[string]struct {
		usesAutoConfig bool
		files          string // "" if they cannot be read
		want           string
	}{
		"files without acl":          {true, automatic, ""},
		"unread files":               {true, "", ""},
		"files that turn ACLs on":    {true, automatic + `acl { enabled = true }, `, "acl.down_policy"},
		"files with another policy":  {true, automatic + `acl { enabled = true, default_policy = "deny", down_policy = "async-cache" }, `, "acl.default_policy"},
		"files without auto_config":  {true, `retry_join = ["192.0.2.1"], `, "acl.default_policy acl.down_policy acl.enable_key_list_policy acl.enabled"},
		"a client that never had it": {false, "", "acl.default_policy"},
	} {
		var shown map[string]any
		if err := json.Unmarshal(fmt.Appendf(nil, `{%s, "AutoConfig": {"Enabled": %t}}`, fromServers, test.usesAutoConfig), &shown); err != nil {
			t.Fatal(err)
		}
		r := newRun(API{}, Options{})
		if test.files != "" {
			file := filepath.Join(t.TempDir(), "a.hcl")
			err := os.WriteFile(file, []byte(test.files+`data_dir = "/d", ca_file = "/ca.pem"`), 0o600)
			if err == nil {
				r.opts.Servers, err = config.LoadPaths([]string{file}, "")
			}
			if err != nil {
				t.Fatal(name, err)
			}
		}
		r.compareAgent(&agent{name: "c1", isServer: true, settings: config.ReadDebugConfig(shown)}) // a server gets opts.Servers as its files
		var got []string
		for _, s := range r.report.Settings {
			if s.Stops {
				got = append(got, s.Key)
			}
		}
		if slices.Sort(got); strings.Join(got, " ") != test.want {
			t.Errorf("%s: %q stop the takeover, want %q", name, got, test.want)
		}
	}
}
