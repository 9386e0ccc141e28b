package registry_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
)

func wantUnusable(t *testing.T, s *registry.Registry, id, reason string) {
	t.Helper()
	if hc, ok := s.Check(id); !ok || hc.Status != "critical" || !strings.Contains(hc.Output, reason) || strings.Contains(hc.Output, "CANARY") {
		t.Errorf("check %s is %+v, want it critical with %q", id, hc, reason)
	}
}

// Without its check, a service would count as healthy.
func TestSavedCheckThatCannotRunStays(t *testing.T) {
	for text, reason := range map[string]string{
		`{"HTTP":"CANARY:80/health","Interval":1000000000}`:         "http must be a URL",
		`{"HTTP":"http://h/","Method":"A B","Interval":1000000000}`: "method",
		`{"TCP":"127.0.0.1","Interval":1000000000,"Timeout":-5}`:    "host:port",
		`{"ScriptArgs":["true"],"Interval":1000000000}`:             "Scripts are disabled",
		`{"ScriptArgs":["true"],"TCP":"h:1","Interval":1000000000}`: "Scripts are disabled",
		`{"OfALaterRelease":"x","Interval":1000000000}`:             "other checks need one of",
		`{"TTL":"CANARY"}`: "invalid duration",
	} {
		dir := t.TempDir()
		must(t, newRegistry(t, registry.Config{DataDir: dir}).RegisterService(service("w"), false))
		saved := `{"Check":{"CheckID":"c","ServiceID":"w","Status":"passing"},"ChkType":` + text + `,"Source":"local"}`
		must(t, os.WriteFile(hashed(dir, "checks", "c"), []byte(saved), 0o600))
		s := newRegistry(t, registry.Config{DataDir: dir, AllowLocalScripts: true})
		wantUnusable(t, s, "c", reason)
		if b, err := os.ReadFile(hashed(dir, "checks", "c")); err != nil || string(b) != saved {
			t.Errorf("the file was changed: %s, %v", b, err)
		}
	}
}

func TestCheckThatCannotRunStaysCritical(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ran := filepath.Join(t.TempDir(), "ran")
		s := newRegistry(t, registry.Config{Services: []*registry.Service{
			service("script", &checks.Definition{Args: []string{"touch", ran}, Interval: time.Second, Status: "passing", DeregisterCriticalAfter: time.Minute}),
			service("fault", &checks.Definition{TTL: time.Hour, Status: "passing", Fault: "a wrong key"}),
		}})
		defer start(t, s)()
		must(t, s.RegisterService(service("target", &checks.Definition{TTL: time.Hour, Status: "passing"}), false))
		must(t, s.RegisterService(service("target", &checks.Definition{TCP: "h", Interval: time.Second, DeregisterCriticalAfter: time.Minute}), false))
		must(t, s.RegisterCheck(&checks.Definition{Name: "node", HTTP: "h/health", Interval: time.Second, Status: "passing"}))
		if err := s.UpdateTTL("service:fault", "passing", ""); err == nil {
			t.Error("a check with a fault takes reports")
		}
		wantUnusable(t, s, "service:target", "host:port")

		time.Sleep(5 * time.Minute)
		wantUnusable(t, s, "service:script", "enable_local_script_checks")
		wantUnusable(t, s, "service:fault", "a wrong key")
		wantUnusable(t, s, "node", "http must be a URL")
		if _, err := os.Stat(ran); err == nil {
			t.Error("a program has run, although scripts are disabled")
		}
		if s.HasService("target") {
			t.Error("deregister_critical_service_after has no effect on a check with a wrong target")
		}
	})
}

func TestIDsThatAppearTwiceInFiles(t *testing.T) {
	ttl := func(id, notes string) *checks.Definition {
		return &checks.Definition{ID: id, Notes: notes, TTL: time.Hour}
	}
	services := []*registry.Service{
		service("z", ttl("shared", "first"), ttl("own", "first"), ttl("own", "last")),
		service("a", ttl("shared", "last")),
		service("z"),
	}
	started, reloaded := newRegistry(t, registry.Config{Services: services}), newRegistry(t, registry.Config{})
	next, err := reloaded.Prepare(services, nil)
	must(t, err)
	must(t, next.Apply())
	for _, s := range []*registry.Registry{started, reloaded} {
		got := map[string]string{}
		for id, hc := range s.Checks() {
			got[id] = hc.ServiceID + " " + hc.Notes
		}
		if want := "map[own:z last shared:a last]"; fmt.Sprint(got) != want {
			t.Errorf("%v, want %s", got, want)
		}
	}
}
