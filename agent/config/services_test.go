package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/config/decode"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/agent/services/watches"
)

func TestDefinitions(t *testing.T) {
	c, err := loadText(t, "a.hcl", `
enable_local_script_checks = true
services {
  id = "w1"
  name = "web"
  tags = ["a"]
  port = 80
  meta { k = "v" }
  weights { passing = 3 }
  tagged_addresses { lan { address = "10.0.0.1" port = 81 } }
  token = "t"
  checks = [{ http = "http://127.0.0.1/", interval = "10s", header { A = ["b"] } }, { args = ["true"], interval = "5s" }]
  check { ttl = "30s" }
}
service { name = "db" check { TCP = "127.0.0.1:5432" Interval = "1m" tlsskipverify = true } }
checks { id = "n" name = "N" ttl = "1m" }
check { name = "M" service_id = "w1" alias_node = "x" }
watches { type = "key" key = "a" args = ["cat"] }
watches { type = "service" service = "web" tag = ["a", "b"] handler_type = "http" http_handler_config { path = "http://127.0.0.1/x" timeout = "3s" header { A = ["b"] } } }
check_update_interval = "0s"
discard_check_output = true
`)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.Warnings) != 0 {
		t.Errorf("%q", c.Warnings)
	}
	if len(c.Services) != 2 || len(c.Checks) != 2 || len(c.Watches) != 2 {
		t.Fatalf("%d services, %d checks, %d watches", len(c.Services), len(c.Checks), len(c.Watches))
	}
	w := c.Services[0]
	if w.ID != "w1" || w.Meta["k"] != "v" || w.Weights.Passing != 3 || w.TaggedAddresses["lan"].Port != 81 || w.Token != "t" || w.Source != "local" ||
		len(w.Checks) != 3 || w.Checks[0].Header["A"][0] != "b" || w.Checks[1].Args[0] != "true" || w.Checks[2].TTL != 30*time.Second {
		t.Errorf("%+v", w)
	}
	if db := c.Services[1]; db.Service != "db" || len(db.Checks) != 1 || !db.Checks[0].TLSSkipVerify || db.Checks[0].Interval != time.Minute {
		t.Errorf("%+v", db)
	}
	if c.Checks[0].ID != "n" || c.Checks[1].ServiceID != "w1" || c.Checks[1].Source != "local" {
		t.Errorf("%+v %+v", c.Checks[0], c.Checks[1])
	}
	if c.Watches[0].Args[0] != "cat" || c.Watches[1].HTTP.Timeout != 3*time.Second || c.Watches[1].HTTP.Header["A"][0] != "b" {
		t.Errorf("%+v %+v", c.Watches[0], c.Watches[1])
	}
	if h := c.Health; h.EnableScripts || !h.EnableLocalScripts || h.UpdateInterval != 0 || h.OutputMaxSize != 4096 || !h.DiscardOutput || h.AgentTLS {
		t.Errorf("%+v", h)
	}
}

func TestServerSettings(t *testing.T) {
	c, err := loadText(t, "a.json", `{}`)
	if err != nil {
		t.Fatal(err)
	}
	want := ServerOptions{Protocol: 2, RaftProtocol: 3, SessionTTLMin: 10 * time.Second, Streaming: true,
		Raft: Raft{SnapshotThreshold: 16384, SnapshotInterval: 30 * time.Second, TrailingLogs: 10240, MinFreeDiskMB: -1, SegmentSizeMB: 64,
			Verify: true, VerifyInterval: time.Minute},
		Autopilot: Autopilot{CleanupDeadServers: true, LastContactThreshold: 200 * time.Millisecond, MaxTrailingLogs: 250, ServerStabilizationTime: 10 * time.Second},
		Authority: Authority{RenewExpiredFor: 720 * time.Hour}}
	if c.Server != want {
		t.Errorf("%+v", c.Server)
	}
	if l := c.Limits; l.KVMaxValueSize != 512<<10 || l.TxnMaxReqLen != 512<<10 || l.DefaultQueryTime != 5*time.Minute || l.MaxQueryTime != 10*time.Minute || !c.HTTP.UseCache {
		t.Errorf("%+v", l)
	}
	if c.Health.UpdateInterval != 5*time.Minute {
		t.Errorf("%+v", c.Health)
	}
	c, err = loadText(t, "a.json", `{"server":true,"performance":{"raft_multiplier":2},"raft_snapshot_threshold":1,"raft_trailing_logs":2,"raft_prevote_disabled":true,
		"raft_logstore":{"backend":"wal","disable_log_cache":true,"wal":{"segment_size_mb":8}},"autopilot":{"cleanup_dead_servers":false,"min_quorum":3},
		"session_ttl_min":"0s","limits":{"kv_max_value_size":1000000,"txn_max_req_len":5},"http_config":{"use_cache":false,"allowed_hosts":["UI.Example.com.","*.example.org"]},"disable_coordinates":true,"translate_wan_addrs":true,"discovery_max_stale":"5s"}`)
	if err != nil {
		t.Fatal(err)
	}
	s := c.Server
	if s.Raft.Multiplier != 2 || s.Raft.SnapshotThreshold != 1 || !s.Raft.PrevoteDisabled || !s.Raft.DisableLogCache || s.Raft.SegmentSizeMB != 8 ||
		s.Autopilot.CleanupDeadServers || s.Autopilot.MinQuorum != 3 || s.SessionTTLMin != 10*time.Second ||
		c.Limits.TxnMaxReqLen != 1000000 || !slices.Equal(c.HTTP.AllowedHosts, []string{"ui.example.com", "*.example.org"}) || c.HTTP.UseCache || !c.HTTP.DisableCoordinates || !c.HTTP.TranslateWAN || c.HTTP.DiscoveryMaxStale != 5*time.Second {
		t.Errorf("%+v %+v", s, c.Limits)
	}
}

func TestUIPath(t *testing.T) {
	for text, want := range map[string]string{
		`{}`: "/ui/", `{"ui":true}`: "/ui/", `{"ui":false}`: "", `{"ui_config":{"enabled":false}}`: "", `{"ui":false,"ui_config":{"enabled":true}}`: "/ui/",
		`{"ui_config":{"content_path":"my/pages"}}`: "/my/pages/", `{"ui_content_path":"/old/"}`: "/old/", `{"ui_config":{"content_path":"/"}}`: "/",
	} {
		if c, err := loadText(t, "a.json", text); err != nil || c.HTTP.UIPath != want {
			t.Errorf("%s: the path is %q, %v; want %q", text, c.HTTP.UIPath, err, want)
		}
	}
}

// TestFaultsOfOneDefinition has a service whose port is text, between one with a mistyped key and one with a wrong check.
func TestFaultsOfOneDefinition(t *testing.T) {
	const text = `{"services":[{"name":"a","prot":1},{"name":"b","port":"81"},{"name":"c","check":{}}]}`
	want := []string{
		`a.json:1: unknown key "services[0].prot" (did you mean "services[0].port"?); the agent reads it as that key`,
		`a.json:1: key "services[1].port" must be a whole number, not a string; the agent reads it as one`,
		`a.json:1: service "c": TTL must be > 0`,
	}
	c, err := loadText(t, "a.json", text)
	if err != nil || len(c.Services) != 3 || c.Services[0].Port != 1 || c.Services[1].Port != 81 || len(c.Faults) != len(want) {
		t.Fatalf("%+v %v", c, err)
	}
	_, err = LoadPaths([]string{write(t, "a.json", text), write(t, "b.json", `{"data_dir":"/x"}`)}, "")
	for i, line := range want {
		if !strings.Contains(c.Faults[i], line) || !strings.Contains(fmt.Sprint(err), line) {
			t.Errorf("%q, and validate says %v, want %s", c.Faults[i], err, line)
		}
	}
}

func TestDefinitionsWithFaults(t *testing.T) {
	for text, want := range map[string]string{
		`{"service":{}}`: `a.json:1: key "services[0]": Missing service name`,
		`{"services":[{"name":"a"},{"name":"b","port":"x"}]}`:                                                                `key "services[1].port" must be a whole number`,
		`{"service":{"name":"a","socket_path":"/x","port":1}}`:                                                               "socket_path cannot be used together",
		`{"service":{"name":"a","check":{"interval":"1s"}}}`:                                                                 `service "a": TTL must be > 0`,
		`{"service":{"name":"a","check":{"args":["x"],"interval":"1s"}}}`:                                                    `service "a": a check that runs a program needs "enable_local_script_checks"`,
		`{"enable_script_checks":true,"enable_local_script_checks":false,"check":{"name":"a","args":["x"],"interval":"1s"}}`: `needs "enable_local_script_checks"`,

		`{"check":{"name":"a","args":["x"],"interval":"1s"}}`: `check "a": a check that runs a program needs "enable_local_script_checks"`,
		`{"check":{"ttl":"1s"}}`:                              "Missing check name",
		`{"check":{"name":"a","script":"x"}}`:                 `key "check.script" was removed; use "args"`,
		`{"check":{"name":"a","ttl":"1s","interval":"1s"}}`:   "cannot be used together",
		`{"watches":[{"type":"nodes"}]}`:                      `key "watches[0]": a watch needs a handler`,
		`{"watches":[{"type":"connect_leaf","args":["a"]}]}`:  "type must be one of",
		`{"services":[null,3,"x"]}`:                           "must be an object",
	} {
		wantFault(t, "a.json", text, want)
	}
}

// outcome describes the services and checks of c: "web:80 a=http b=! n@web=ttl". ! is a check with a fault.
func outcome(c *Config) string {
	var words []string
	kind := func(d *checks.Definition) string {
		if d.Fault != "" {
			return "!"
		}
		return d.Kind()
	}
	for _, s := range c.Services {
		id, ids := s.IDs()
		words = append(words, fmt.Sprint(id, ":", s.Port))
		for i, d := range s.Checks {
			words = append(words, strings.TrimPrefix(ids[i], "service:"+id)+"="+kind(d))
		}
	}
	for _, d := range c.Checks {
		words = append(words, cmp.Or(d.ID, d.Name)+"@"+d.ServiceID+"="+kind(d))
	}
	return strings.Join(words, " ")
}

// No service goes, and none loses a check, because a part of it is odd or wrong. What Consul runs with is no fault, so
// that validate and a reload accept it.
func TestOddDefinitions(t *testing.T) {
	const fine, warning, fault = "fine", "warning", "fault"
	service := func(keys string) string { return `{"service":{"name":"s",` + keys + `}}` }
	check := func(keys string) string { return service(`"check":{"interval":"1s",` + keys + `}`) }
	for _, tc := range []struct{ text, level, want string }{
		{check(`"http":"localhost:80/health"`), warning, "s:0 =http"},
		{check(`"tcp":"127.0.0.1"`), warning, "s:0 =tcp"},
		{check(`"http":"http://:80/"`), fine, "s:0 =http"},
		{check(`"tcp":"h:1","http":"http://h/"`), warning, "s:0 =http"},
		{check(`"tcp":"h:1","timeout":"-1s","ttl":"","success_before_passing":-1`), fine, "s:0 =tcp"},
		{check(`"tcp":"h:1","tls_skip_verify":true,"tlsskipverify":true`), fine, "s:0 =tcp"},
		{check(`"tcp":"h:1","id":"serfHealth"`), warning, "s:0 serfHealth-local=tcp"},
		{service(`"checks":[{"id":"a","ttl":"1s"},{"id":"a","ttl":"2s"}]`), warning, "s:0 a=ttl a=ttl"},
		{service(`"check":{"ttl":"1s"},"checks":[{"alias_node":"n"}]`), fine, "s:0 :1=alias :2=ttl"},
		{service(`"check":[{"http":"http://h/","interval":"1s","header":[{"A":["b"]}]}],"meta":[],"weights":[{"passing":2}],"tagged_addresses":[{"lan":[{"port":1}]}]`), fine, "s:0 =http"},
		{service(`"EnableTagOverride":true,"Check":{"CheckID":"a","TTL":"1s"}`), fine, "s:0 a=ttl"},
		{`{"service":{"name":"consul","port":8500},"check":{"id":"a","service_id":"consul","ttl":"1s"}}`, warning, "consul-local:8500 a@consul-local=ttl"},
		{`{"check":{"id":"a","ttl":"1s"}}`, fine, "a@=ttl"},
		{`{"check":{"name":"a","tcp":"h","interval":"1s"}}`, warning, "a@=tcp"},

		{service(`"prot":80,"chekc":{"ttl":"1s"}`), fault, "s:80 =ttl"},
		{service(`"port":80,"prot":81,"data_dir":"x"`), fault, "s:80"},
		{check(`"args":["true"]`), fault, "s:0 =!"},
		{check(`"script":"true"`), fault, "s:0 =!"},
		{check(`"http":"http://h/","id":"a","header":{"A":1}`), fault, "s:0 a=!"},
		{service(`"checks":[{"ttl":30},{"ttl":"30s"},{}]`), fault, "s:0 :1=! :2=ttl :3=!"},
		{`{"check":{"name":"a","service_id":"s","ttl":30}}`, fault, "a@s=!"},
		{`{"check":{"service_id":"s","ttl":"1s"}}`, fault, "Service 's' check@s=ttl"},
	} {
		c, err := loadText(t, "a.json", tc.text)
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		level := fine
		if len(c.Faults) > 0 {
			level = fault
		} else if len(c.Warnings) > 0 {
			level = warning
		}
		if got := outcome(c); got != tc.want || level != tc.level {
			t.Errorf("%s: %s, want %s, %s; faults %q, warnings %q", tc.text, got, tc.want, tc.level, c.Faults, c.Warnings)
		}
	}
}

func TestServiceFilesAreReadAsByTheAgent(t *testing.T) {
	for _, key := range []string{"ttl", "interval", "timeout", "deregister_critical_service_after", "DeregisterCriticalServiceAfter"} {
		for _, value := range []string{"30", "0.5", `"30"`} {
			path := write(t, "a.hcl", "service {\n name = \"web\"\n check {\n"+key+" = "+value+"\n}\n}")
			if _, _, err := ServiceFiles([]string{path}); err == nil || !strings.Contains(err.Error(), "a.hcl:4: ") || !strings.Contains(err.Error(), "a duration with a unit") {
				t.Errorf("%s = %s: %v", key, value, err)
			}
			if ids, err := ServiceIDs([]string{path}); err != nil || !slices.Equal(ids, []string{"web"}) {
				t.Errorf("%s = %s: the IDs are %q, %v", key, value, ids, err)
			}
		}
	}
	services, warnings, err := ServiceFiles([]string{write(t, "a.hcl", `
encrypt = 1
service {
  name = "web"
  namespace = "default"
  connect { native = true }
  check { args = ["true"] interval = "1s" }
  check { tcp = "localhost" interval = "1s" }
}`)})
	if err != nil || len(services) != 1 || !services[0].Connect.Native || len(services[0].Checks) != 2 || len(warnings) != 1 {
		t.Errorf("%+v, warnings %q, %v", services, warnings, err)
	}
	if _, _, err := ServiceFiles([]string{write(t, "a.hcl", `service { name = "web" namespace = "shop" }`)}); err == nil {
		t.Error("a service of another namespace is accepted")
	}
}

func TestServiceFilesWarnOfChecksOutsideAService(t *testing.T) {
	for name, text := range map[string]string{
		"a.hcl":  `service { name = "web" } check { name = "c" service_id = "web" ttl = "1s" }`,
		"b.hcl":  `services = [{ name = "web" }] checks = [{ name = "c" ttl = "1s" }]`,
		"c.json": `{"Service": {"Name": "web"}, "Check": {"Name": "c", "ServiceID": "web", "TTL": "1s"}}`,
	} {
		services, warnings, err := ServiceFiles([]string{write(t, name, text)})
		if err != nil || len(services) != 1 || len(warnings) != 1 || !strings.Contains(warnings[0], name+":1: a check outside a service") {
			t.Errorf("%s: %d services, warnings %q, %v", text, len(services), warnings, err)
		}
	}
}

func TestDiffOfDefinitions(t *testing.T) {
	dir := t.TempDir()
	read := func(text string) *Config {
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	a := read(`{"services":[{"name":"a","token":"CANARY1"}],"check":{"name":"c","ttl":"1s"},"watches":[{"type":"nodes","args":["a"]}],"raft_trailing_logs":1,"check_update_interval":"1m"}`)
	b := read(`{"services":[{"name":"a","token":"CANARY2"}],"check":{"name":"c","ttl":"2s"},"watches":[{"type":"nodes","args":["b"]}],"raft_trailing_logs":2,"check_update_interval":"2m","discard_check_output":true}`)
	reload, restart := Diff(a, b)
	if want := []string{"checks", "discard_check_output", "raft_trailing_logs", "services", "watches"}; !slices.Equal(reload, want) {
		t.Errorf("%q", reload)
	}
	if want := []string{"check_update_interval"}; !slices.Equal(restart, want) {
		t.Errorf("%q", restart)
	}
	if reload, restart = Diff(a, a); reload != nil || restart != nil {
		t.Errorf("%q %q", reload, restart)
	}
	if reload, _ = Diff(a, read(`{}`)); !slices.Contains(reload, "services") {
		t.Errorf("%q", reload)
	}
	shown, err := json.Marshal(a.DebugMap())
	if err != nil || strings.Contains(string(shown), "CANARY") || !strings.Contains(string(shown), `"services":["a"]`) {
		t.Errorf("%s %v", shown, err)
	}
	if said := fmt.Sprintf("%v %+v", a.settings, a.Warnings); strings.Contains(said, "CANARY") {
		t.Errorf("leaks: %s", said)
	}
}

func TestNoErrorOfADefinitionHoldsASecret(t *testing.T) {
	for _, text := range []string{
		`{"service":{"token":"CANARY"}}`, `{"service":{"name":"a","token":["CANARY"]}}`, `{"check":{"token":"CANARY"}}`,
		`{"check":{"name":"a","http":"CANARY","interval":"1s"}}`, `{"check":{"name":"a","http":"http://x","interval":"1s","header":{"A":"CANARY\n"}}}`,
		`{"watches":[{"type":"CANARY","token":"CANARY"}]}`, `{"watches":[{"type":"nodes","handler_type":"http","http_handler_config":{"path":"CANARY","header":{"A":["CANARY"]}}}]}`,
	} {
		c, err := loadText(t, "a.json", text)
		if err != nil || len(c.Faults)+len(c.Warnings) == 0 || strings.Contains(fmt.Sprint(c.Faults, c.Warnings), "CANARY") {
			t.Errorf("%s: %v, %+v", text, err, c)
		}
	}
}

// The schema checks the keys of a definition, and a parser that the HTTP API uses too reads them. Both must know the same.
func TestParsersKnowTheKeysOfTheSchema(t *testing.T) {
	for path, parse := range map[string]func(map[string]any) error{
		"services": func(raw map[string]any) error { _, err := registry.ParseService(raw); return err },
		"checks":   func(raw map[string]any) error { _, err := checks.Parse(raw); return err },
		"watches":  func(raw map[string]any) error { _, err := watches.Parse(raw); return err },
	} {
		for key := range schema().lookup(path).children {
			if err := parse(map[string]any{key: nil}); errors.As(err, new(*decode.UnknownKey)) {
				t.Errorf("%s: %v", path, err)
			}
		}
	}
}

func TestMaxResponseSize(t *testing.T) {
	for value, want := range map[string]int{"0": 0, "-1": 0, "1048576": 1 << 20, "1073741824": 1 << 30} {
		c, err := loadText(t, "a.json", `{"limits":{"max_response_size":`+value+`}}`)
		if err != nil || c.Limits.MaxResponseSize != want {
			t.Errorf("%s: want %d, got %+v, %v", value, want, c, err)
		}
	}
	if _, err := loadText(t, "a.json", `{"limits":{"max_response_size":512}}`); err == nil || !strings.Contains(err.Error(), "is in bytes") {
		t.Errorf("a size in MiB: %v", err)
	}
}
