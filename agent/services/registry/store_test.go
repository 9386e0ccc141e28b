package registry_test

import (
	"bytes"
	"crypto/fips140"
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
)

func hashed(dir, sub, id string) string {
	sum := sha256.Sum256([]byte(id))
	return filepath.Join(dir, sub, hex.EncodeToString(sum[:]))
}

func TestRegistrationsSurviveARestart(t *testing.T) {
	dir := t.TempDir()
	s := newRegistry(t, registry.Config{DataDir: dir, AllowScripts: true})
	svc := service("w1", &checks.Definition{HTTP: "http://127.0.0.1:1/", Interval: time.Hour, Header: map[string][]string{"A": {"b"}}, Token: "t2"})
	svc.Token = "t1"
	must(t, s.RegisterService(svc, false))
	must(t, s.RegisterService(service("w2"), false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour}))
	must(t, s.RegisterCheck(&checks.Definition{Name: "run", Args: []string{"true"}, Interval: time.Hour}))
	must(t, s.UpdateTTL("n", "warning", "hm"))
	must(t, s.NodeMaintenance(true, "why", ""))
	must(t, s.ServiceMaintenance("w1", true, "", ""))
	must(t, s.DeregisterService("w2"))

	for _, sub := range []string{"services", "checks", "checks/state"} {
		entries, err := os.ReadDir(filepath.Join(dir, sub))
		if err != nil || len(entries) == 0 {
			t.Fatal(sub, err)
		}
		for _, e := range entries {
			if info, err := e.Info(); err != nil || !e.IsDir() && info.Mode().Perm() != 0o600 {
				t.Errorf("%s: %v %v", e.Name(), info.Mode(), err)
			}
		}
	}
	var kept struct {
		Token   string
		Service struct{ ID, Service string }
		Source  string
	}
	b, err := os.ReadFile(hashed(dir, "services", "w1"))
	if err != nil || json.Unmarshal(b, &kept) != nil || kept.Token != "t1" || kept.Service.ID != "w1" || kept.Source != "remote" {
		t.Errorf("%s %v", b, err)
	}

	again := newRegistry(t, registry.Config{DataDir: dir, AllowScripts: true})
	if got := again.Services(); len(got) != 1 || got["w1"].Port != 80 || got["w1"].Tags[0] != "a" {
		t.Errorf("%v", got)
	}
	all := again.Checks()
	if len(all) != 5 || all["n"].Status != "warning" || all["n"].Output != "hm" || all["service:w1"].Type != "http" || all["service:w1"].ServiceName != "web" ||
		all["_node_maintenance"].Notes != "why" || all["_service_maintenance:w1"].Type != "maintenance" || all["run"].Type != "script" {
		t.Errorf("%v", all)
	}
	must(t, again.DeregisterCheck("run"))
	must(t, again.DeregisterService("w1"))
	must(t, again.DeregisterCheck("n"))
	must(t, again.NodeMaintenance(false, "", ""))
	if last := newRegistry(t, registry.Config{DataDir: dir}); len(last.Services())+len(last.Checks()) != 0 {
		t.Errorf("%v %v", last.Services(), last.Checks())
	}
}

func TestReadFilesOfConsul(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(dir, "checks", "state"), 0o700))
	must(t, os.MkdirAll(filepath.Join(dir, "services"), 0o700))
	must(t, os.WriteFile(hashed(dir, "services", "r"), []byte(`{"Token":"","Service":{"Kind":"","ID":"r","Service":"redis","Tags":null,"Address":"","TaggedAddresses":null,
		"Meta":null,"Port":6379,"SocketPath":"","Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Proxy":{"MeshGateway":{},"Expose":{}},"Connect":{}},"Source":"remote"}`), 0o600))
	must(t, os.WriteFile(hashed(dir, "checks", "c"), []byte(`{"Check":{"Node":"n1","CheckID":"c","Name":"C","Status":"critical","ServiceID":"r","Definition":{"Interval":"0s"}},
		"ChkType":{"CheckID":"c","Name":"C","ScriptArgs":null,"TCP":"127.0.0.1:6379","Interval":10000000000,"Timeout":0,"TTL":0,"Header":null,"ProxyHTTP":"","OutputMaxSize":4096},"Token":"","Source":"remote"}`), 0o600))
	s := newRegistry(t, registry.Config{DataDir: dir})
	if hc := s.Checks()["c"]; hc == nil || hc.Type != "tcp" || hc.Interval != "10s" || hc.ServiceName != "redis" {
		t.Errorf("%+v %v", hc, s.Services())
	}
}

// A program registers its service again through this agent. The file of Consul keeps what only Consul reads.
func TestFilesOfConsulKeepWhatIsNotRead(t *testing.T) {
	dir := t.TempDir()
	file := hashed(dir, "services", "p")
	const kept = `{"Token":"","Service":{"Kind":"connect-proxy","ID":"p","Service":"web-proxy","Tags":["a"],"Address":"","Meta":null,"Port":21000,"Weights":{"Passing":1,"Warning":1},` +
		`"EnableTagOverride":false,"Proxy":{"DestinationServiceName":"web","Mode":"","Config":{"n":12345678901234567890,"x":1.50},"Later":{"a":[1]},"MeshGateway":{},"Expose":{}},` +
		`"Connect":{},"PeerName":"","CreateIndex":0,"ModifyIndex":0},"Source":"remote","LocallyRegisteredAsSidecar":true}`
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte(kept), 0o600))
	s := newRegistry(t, registry.Config{DataDir: dir})
	register := func(tag string) string {
		t.Helper()
		svc, err := parse(t, `{"Kind":"connect-proxy","ID":"p","Name":"web-proxy","Tags":["`+tag+`"],"Port":21000,"Weights":{"Passing":1,"Warning":1},
			"Proxy":{"DestinationServiceName":"web","Config":{"n":12345678901234567890,"x":1.5},"Later":{"a":[1]}},"Connect":{}}`)
		must(t, err)
		must(t, s.RegisterService(svc, false))
		b, err := os.ReadFile(file)
		must(t, err)
		return string(b)
	}
	if got := register("a"); got != kept {
		t.Errorf("the same registration: %s", got)
	}
	got := register("b")
	for _, part := range []string{`"Tags":["b"]`, `"Config":{"n":12345678901234567890,"x":1.50}`, `"Later":{"a":[1]}`, `"LocallyRegisteredAsSidecar":true`} {
		if !strings.Contains(got, part) {
			t.Errorf("a registration with another tag lacks %s: %s", part, got)
		}
	}
	if all := newRegistry(t, registry.Config{DataDir: dir}).Services(); len(all) != 1 || all["p"].Tags[0] != "b" {
		t.Errorf("after a restart: %v", all)
	}
}

// The checks of such a service keep their files, too.
func TestFilesOfConsulKeepTheirChecks(t *testing.T) {
	dir := t.TempDir()
	file := hashed(dir, "checks", "service:web")
	const kept = `{"Check":{"Node":"t1","CheckID":"service:web","Name":"Service 'web' check","Status":"critical","Notes":"","Output":"","ServiceID":"web","ServiceName":"web","ServiceTags":["v2"],"Type":"ttl",` +
		`"Interval":"","Timeout":"","ExposedPort":0,"Definition":{},"CreateIndex":0,"ModifyIndex":0},"ChkType":{"CheckID":"","Name":"","Status":"","Notes":"","ScriptArgs":null,"HTTP":"","Header":null,` +
		`"Interval":0,"TTL":1000000000,"ProxyHTTP":"","DeregisterCriticalServiceAfter":36000000000000,"OutputMaxSize":0},"Token":"","Source":"remote"}`
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte(kept), 0o600))
	s := newRegistry(t, registry.Config{DataDir: dir})
	register := func(ttl string) string {
		t.Helper()
		svc, err := parse(t, `{"Name":"web","Check":{"TTL":"`+ttl+`","DeregisterCriticalServiceAfter":"10h"}}`)
		must(t, err)
		must(t, s.RegisterService(svc, false))
		b, err := os.ReadFile(file)
		must(t, err)
		return string(b)
	}
	if got := register("1s"); got != kept {
		t.Errorf("the same registration: %s", got)
	}
	if got := register("2s"); !strings.Contains(got, `"TTL":2000000000`) { // the form of Consul
		t.Errorf("a registration with another TTL: %s", got)
	}
}

// A saved report counts for at most one TTL, even if the clock or the definition has
// changed since.
func TestTTLStateCountsForOneTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		with := func(ttl time.Duration) *registry.Registry {
			return newRegistry(t, registry.Config{DataDir: dir, Checks: []*checks.Definition{{Name: "n", TTL: ttl}}})
		}
		must(t, with(time.Hour).UpdateTTL("n", "passing", "ok"))
		s := with(20 * time.Second)
		stop := start(t, s)
		defer stop()
		time.Sleep(19 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["n"]; hc.Status != "passing" {
			t.Errorf("%+v", hc)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["n"]; hc.Status != "critical" {
			t.Errorf("%+v", hc)
		}
	})
}

// As in Consul, a restart of the agent restarts the TTL.
func TestTTLStateCountsForAnotherTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		def := &checks.Definition{Name: "n", TTL: 20 * time.Second}
		s := newRegistry(t, registry.Config{DataDir: dir})
		must(t, s.RegisterCheck(def))
		must(t, s.UpdateTTL("n", "passing", "ok"))
		time.Sleep(15 * time.Second)
		s = newRegistry(t, registry.Config{DataDir: dir})
		stop := start(t, s)
		time.Sleep(19 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["n"]; hc.Status != "passing" || hc.Output != "ok" {
			t.Errorf("%+v", hc)
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["n"]; hc.Status != "critical" {
			t.Errorf("the report lasts longer than a TTL: %+v", hc)
		}
		stop()
		s = newRegistry(t, registry.Config{DataDir: dir})
		if hc := s.Checks()["n"]; hc.Status != "critical" || !strings.Contains(hc.Output, "TTL expired") {
			t.Errorf("%+v", hc)
		}
	})
}

// A check whose TTL had expired stays critical after a restart. If the agent was off when the TTL expired, nobody could
// report to it, and the check begins with the status of its definition.
func TestExpiredTTLAfterARestart(t *testing.T) {
	for _, tc := range []struct {
		runs time.Duration // how long the agent runs after the last report
		want string
	}{{30 * time.Second, "critical"}, {10 * time.Second, "passing"}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := registry.Config{DataDir: t.TempDir(), Checks: []*checks.Definition{{Name: "n", TTL: 20 * time.Second, Status: "passing"}}}
			s := newRegistry(t, cfg)
			stop := start(t, s)
			must(t, s.UpdateTTL("n", "passing", "ok"))
			time.Sleep(tc.runs)
			stop()
			time.Sleep(time.Minute)
			s = newRegistry(t, cfg)
			if hc := s.Checks()["n"]; hc.Status != tc.want {
				t.Errorf("the agent ran for %s: %+v", tc.runs, hc)
			}
			stop = start(t, s)
			defer stop()
			time.Sleep(19 * time.Second)
			synctest.Wait()
			if hc := s.Checks()["n"]; hc.Status != tc.want {
				t.Errorf("the agent ran for %s, and is back for %s: %+v", tc.runs, 19*time.Second, hc)
			}
		})
	}
}

func TestDamagedFilesAreReportedAndKept(t *testing.T) {
	dir := t.TempDir()
	s := newRegistry(t, registry.Config{DataDir: dir})
	must(t, s.RegisterService(service("good"), false))
	must(t, s.RegisterService(service("bad", &checks.Definition{TTL: time.Hour, Token: "CANARY"}), false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour}))
	must(t, s.UpdateTTL("n", "passing", ""))
	damaged := map[string]string{
		hashed(dir, "services", "bad"):                     `{"Service":{"ID":"bad","Ser`,
		hashed(dir, "services", "other"):                   `{"Service":{"ID":"bad","Service":"web"}}`,
		hashed(dir, "services", "null"):                    `null`,
		hashed(dir, "services", "unnamed"):                 `{"Service":{"ID":"unnamed"}}`,
		hashed(dir, "checks", "x"):                         "\x00\x00",
		hashed(dir, filepath.Join("checks", "state"), "n"): `{"CheckID":"n","Sta`,
	}
	for path, text := range damaged {
		must(t, os.WriteFile(path, []byte(text), 0o600))
	}
	must(t, os.WriteFile(filepath.Join(dir, "services", ".abc-123"), []byte(`half`), 0o600))
	var said bytes.Buffer
	s = newRegistry(t, registry.Config{DataDir: dir, Log: hclog.New(&hclog.LoggerOptions{Output: &said})})
	if got := s.Services(); len(got) != 1 || got["good"] == nil {
		t.Errorf("%v", got)
	}
	if got := s.Checks(); len(got) != 1 || got["n"].Status != "critical" {
		t.Errorf("%v", got)
	}
	damaged[hashed(dir, "checks", "service:bad")] = "" // its service is missing
	for path, text := range damaged {
		if !strings.Contains(said.String(), path) {
			t.Errorf("%s is not reported", path)
		}
		if b, err := os.ReadFile(path); err != nil || text != "" && string(b) != text {
			t.Errorf("%s was changed: %q %v", path, b, err)
		}
	}
	if strings.Contains(said.String(), "CANARY") || strings.Contains(said.String(), ".abc-123") {
		t.Errorf("%s", said.String())
	}
}

func TestConfigurationReplacesSavedRegistration(t *testing.T) {
	dir := t.TempDir()
	s := newRegistry(t, registry.Config{DataDir: dir})
	must(t, s.RegisterService(service("w1", &checks.Definition{ID: "c", TTL: time.Hour}), false))
	file := service("w1")
	file.Port = 9
	s = newRegistry(t, registry.Config{DataDir: dir, Services: []*registry.Service{file}})
	if got := s.Services(); got["w1"].Port != 9 || s.Checks()["c"] == nil {
		t.Errorf("%v", got)
	}
	s = newRegistry(t, registry.Config{DataDir: dir})
	if got := s.Services(); len(got) != 0 {
		t.Errorf("what the configuration took over came back: %v", got)
	}
}

func TestRegistrationThatCannotBeSaved(t *testing.T) {
	dir := t.TempDir()
	s := newRegistry(t, registry.Config{DataDir: dir})
	must(t, s.RegisterService(service("w0"), false))
	// A directory with the name of the check's file makes saving it fail.
	must(t, os.Mkdir(hashed(dir, "checks", "service:w1"), 0o700))
	if err := s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour}), false); err == nil {
		t.Error("registered, although it cannot be kept")
	}
	if len(s.Services()) != 1 || len(s.Checks()) != 0 {
		t.Errorf("%v", s.Services())
	}
	if _, err := os.Stat(hashed(dir, "services", "w1")); err == nil {
		t.Error("half of it was kept")
	}
}

// Old releases of Consul name their files by MD5, and remove no others.
func TestRegistrationsOfAnOldConsul(t *testing.T) {
	dir := t.TempDir()
	old := func(sub, id string) string {
		var sum [md5.Size]byte
		fips140.WithoutEnforcement(func() { sum = md5.Sum([]byte(id)) })
		return filepath.Join(dir, sub, hex.EncodeToString(sum[:]))
	}
	first := newRegistry(t, registry.Config{DataDir: dir})
	must(t, first.RegisterService(service("both"), false))
	must(t, first.RegisterService(service("ours"), false))
	for path, content := range map[string]string{
		old("services", "both"):            `{"Service":{"ID":"both","Service":"web","Port":81},"Source":"remote"}`,
		old("services", "web"):             `{"Service":{"ID":"web","Service":"web","Port":80},"Source":"remote"}`,
		old("checks", "service:web"):       `{"Check":{"CheckID":"service:web","Name":"n","Status":"critical","ServiceID":"web"},"ChkType":{"TTL":3600000000000},"Source":"remote"}`,
		old("checks/state", "service:web"): `{"CheckID":"service:web","Status":"passing","Expires":99999999999}`,
	} {
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}
	s := newRegistry(t, registry.Config{DataDir: dir})
	if got, check := s.Services(), s.Checks()["service:web"]; len(got) != 3 || got["both"].Port != 81 || check == nil || check.Status != "passing" {
		t.Fatalf("%v, %+v", got, check)
	}
	must(t, s.RegisterService(service("new"), false))
	for _, id := range []string{"both", "ours", "web"} {
		must(t, s.DeregisterService(id))
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "*", "[0-9a-f]*")); len(left) != 1 || left[0] != old("services", "new") {
		t.Errorf("these files are left: %q", left)
	}
}

// Consul saves checks under IDs for which this agent uses a substitute.
func TestRemovedCheckWithASubstituteIDStaysRemoved(t *testing.T) {
	for _, savedID := range []string{"serfHealth", "a\tb"} {
		id := checks.UsableID(savedID)
		for name, remove := range map[string]func(*registry.Registry) error{
			"alone": func(s *registry.Registry) error { return s.DeregisterCheck(id) },
			"with its service": func(s *registry.Registry) error {
				return errors.Join(s.DeregisterService("w1"), s.RegisterService(service("w1"), false))
			},
			"by replacing the checks": func(s *registry.Registry) error { return s.RegisterService(service("w1"), true) },
			"after a new registration": func(s *registry.Registry) error {
				return errors.Join(s.RegisterCheck(&checks.Definition{ID: id, Name: "n", TTL: time.Hour}), s.DeregisterCheck(id))
			},
		} {
			cfg := registry.Config{DataDir: t.TempDir()}
			must(t, newRegistry(t, cfg).RegisterService(service("w1"), false))
			saved := fmt.Appendf(nil, `{"Check":{"CheckID":%q,"Name":"n","ServiceID":"w1"},"ChkType":{"TTL":3600000000000}}`, savedID)
			path := hashed(cfg.DataDir, "checks", savedID)
			must(t, os.WriteFile(path, saved, 0o600))
			s := newRegistry(t, cfg)
			if kept, _ := os.ReadFile(path); s.Checks()[id] == nil || !bytes.Equal(kept, saved) {
				t.Fatalf("%s was not restored, or its file has changed: %s", id, kept)
			}
			must(t, remove(s))
			if len(newRegistry(t, cfg).Checks()) != 0 {
				t.Errorf("%s, removed %s, is back", id, name)
			}
		}
	}
}

// Releases up to c49219dd wrote files from which Consul restores no maintenance mode, and no type of a check.
func TestFilesOfEarlierReleasesAreRewritten(t *testing.T) {
	dir := t.TempDir()
	must(t, newRegistry(t, registry.Config{DataDir: dir}).RegisterService(service("w"), false))
	files := []struct{ id, earlier, want string }{
		{
			"_node_maintenance",
			`{"Check":{"CheckID":"_node_maintenance","Name":"M","Notes":"why","ServiceID":"","Status":"critical"},` +
				`"ChkType":{"CheckID":"_node_maintenance","Name":"M","Notes":"why","Status":"critical"},"Token":"t","Source":"remote"}`,
			`{"Check":{"CheckID":"_node_maintenance","Name":"M","Notes":"why","ServiceID":"","Status":"critical","Type":"maintenance"},` +
				`"ChkType":null,"Token":"t","Source":"remote"}`,
		},
		{
			"c",
			`{"Check":{"CheckID":"c","Name":"C","Notes":"","ServiceID":"w","Status":""},` +
				`"ChkType":{"CheckID":"c","Interval":1000000000,"Name":"C","ServiceID":"w","TCP":"h:1"},"Token":"","Source":"remote"}`,
			`{"Check":{"CheckID":"c","Name":"C","Notes":"","ServiceID":"w","Status":"","Type":"tcp","Interval":"1s"},` +
				`"ChkType":{"CheckID":"c","Interval":1000000000,"Name":"C","ServiceID":"w","TCP":"h:1"},"Token":"","Source":"remote"}`,
		},
	}
	for _, f := range files {
		must(t, os.WriteFile(hashed(dir, "checks", f.id), []byte(f.earlier), 0o600))
	}
	s := newRegistry(t, registry.Config{DataDir: dir})
	for _, f := range files {
		if got, err := os.ReadFile(hashed(dir, "checks", f.id)); s.Checks()[f.id] == nil || string(got) != f.want {
			t.Errorf("%s is %+v, and its file has %s, %v; want %s", f.id, s.Checks()[f.id], got, err, f.want)
		}
	}
}

// If all checks are in configuration files, only the reports show how Consul names its files.
func TestReportOfAnOldConsulForAConfiguredCheck(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "checks", "state", "7b8b965ad4bca0e41ab51de7b31363a1") // the MD5 of "n"
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte(`{"CheckID":"n","Status":"passing","Expires":99999999999}`), 0o600))
	s := newRegistry(t, registry.Config{DataDir: dir, Checks: []*checks.Definition{{Name: "n", TTL: time.Hour}}})
	if hc := s.Checks()["n"]; hc.Status != "passing" {
		t.Errorf("the report of Consul is lost: %+v", hc)
	}
	must(t, s.UpdateTTL("n", "critical", ""))
	if got, err := os.ReadFile(file); !bytes.Contains(got, []byte("critical")) {
		t.Errorf("after a rollback, Consul would read %s, %v", got, err)
	}

	must(t, os.WriteFile(hashed(dir, "checks/state", "n"), []byte(`{"CheckID":"n","Status":"warning","Expires":99999999999}`), 0o600))
	s = newRegistry(t, registry.Config{DataDir: dir, Checks: []*checks.Definition{{Name: "n", TTL: time.Hour}}})
	if hc := s.Checks()["n"]; hc.Status != "warning" {
		t.Errorf("the report of a later Consul is lost: %+v", hc)
	}
}
