package registry_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// An agent has thousands of services, each with an alias check or a caller that waits.
func TestChangeWakesOnlyThoseItConcerns(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	ttl := &checks.Definition{TTL: time.Hour}
	must(t, s.RegisterService(service("a", ttl), false))
	must(t, s.RegisterService(service("b", ttl), false))
	for i, step := range []struct {
		change func() error
		woken  string
	}{
		{func() error { return s.UpdateTTL("service:a", "passing", "") }, "A"},
		{func() error {
			return s.RegisterCheck(&checks.Definition{Name: "service:a", ServiceID: "b", TTL: time.Hour})
		}, "A b"},
		{func() error { return s.RegisterService(service("c"), false) }, "c"},
		{func() error { return s.DeregisterService("a") }, "A"},
		{func() error { return s.NodeMaintenance(true, "", "") }, "A b c"},
	} {
		waiting := map[string]<-chan struct{}{"A": s.Changed("A"), "b": s.Changed("b"), "c": s.Changed("c")}
		must(t, step.change())
		var woken []string
		for id, changed := range waiting {
			select {
			case <-changed:
				woken = append(woken, id)
			default:
			}
		}
		if slices.Sort(woken); strings.Join(woken, " ") != step.woken {
			t.Errorf("step %d wakes %q, want %q", i, woken, step.woken)
		}
	}
	var ids []string
	for _, c := range s.ChecksOf("B") {
		ids = append(ids, c.CheckID)
	}
	if want := []string{wire.NodeMaint, "service:a", "service:b"}; !slices.Equal(ids, want) {
		t.Errorf("the checks of b are %q, want %q", ids, want)
	}
}

func TestRegisterService(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	before := s.Changed("w1")
	must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Minute}, &checks.Definition{TTL: time.Hour, Status: "passing", Name: "two"}), false))
	select {
	case <-before:
	default:
		t.Error("a registration is no change")
	}
	ns, ok := s.Service("w1")
	if !ok || ns.Port != 80 || *ns.Weights != (wire.Weights{Passing: 1, Warning: 1}) || ns.Meta != nil {
		t.Errorf("%+v", ns)
	}
	all := s.Checks()
	one, two := all["service:w1:1"], all["service:w1:2"]
	if len(all) != 2 || one.Status != "critical" || one.Type != "ttl" || one.Node != "n1" || one.ServiceName != "web" || !slices.Equal(one.ServiceTags, []string{"a"}) ||
		one.Name != "Service 'web' check" || two.Status != "passing" || two.Name != "two" {
		t.Errorf("%+v %+v", one, two)
	}
	// After the service is registered again, an unchanged check keeps its status, and
	// other checks stay unless replaceChecks is set.
	must(t, s.UpdateTTL("service:w1:1", "passing", "fine"))
	must(t, s.RegisterService(service("w1", &checks.Definition{ID: "service:w1:1", TTL: time.Minute}), false))
	if all = s.Checks(); len(all) != 2 || all["service:w1:1"].Status != "passing" || all["service:w1:1"].Output != "fine" {
		t.Errorf("%+v", all["service:w1:1"])
	}
	// A check that changes keeps its status.
	again := service("w1", &checks.Definition{ID: "service:w1:1", TTL: 2 * time.Minute})
	again.Tags = []string{"b"}
	must(t, s.RegisterService(again, true))
	if all = s.Checks(); len(all) != 1 || all["service:w1:1"].Status != "passing" || !slices.Equal(all["service:w1:1"].ServiceTags, []string{"b"}) {
		t.Errorf("%+v", all)
	}
	must(t, s.DeregisterService("w1"))
	if len(s.Services()) != 0 || len(s.Checks()) != 0 {
		t.Error("something is left")
	}
	if got := s.Stats(); got["services"] != "0" || got["checks"] != "0" || got["check_ttls"] != "0" {
		t.Errorf("%v", got)
	}
}

// Clients look for the address of a service by its kind.
func TestAddressesAreTagged(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	for _, row := range []struct {
		address, wan string
		want         map[string]string
	}{
		{"10.9.9.9", "", map[string]string{"lan_ipv4": "10.9.9.9", "wan_ipv4": "10.9.9.9"}},
		{"2001:db8::1", "", map[string]string{"lan_ipv6": "2001:db8::1", "wan_ipv6": "2001:db8::1"}},
		{"10.9.9.9", "203.0.113.1", map[string]string{"lan_ipv4": "10.9.9.9", "wan": "203.0.113.1", "wan_ipv4": "203.0.113.1"}},
		{"10.9.9.9", "db.example.com", map[string]string{"lan_ipv4": "10.9.9.9", "wan": "db.example.com"}},
		{"db.example.com", "", nil},
		{"", "", nil},
	} {
		svc := service("w1")
		svc.Address = row.address
		if row.wan != "" {
			svc.TaggedAddresses = map[string]wire.ServiceAddress{"wan": {Address: row.wan, Port: 80}}
		}
		must(t, s.RegisterService(svc, false))
		ns, _ := s.Service("w1")
		got := map[string]string{}
		for tag, a := range ns.TaggedAddresses {
			got[tag] = a.Address
			if a.Port != 80 {
				t.Errorf("%s: port %d", tag, a.Port)
			}
		}
		if !maps.Equal(got, row.want) {
			t.Errorf("%q, %q: %v", row.address, row.wan, got)
		}
	}
}

func TestRefusals(t *testing.T) {
	s := newRegistry(t, registry.Config{AllowLocalScripts: true})
	must(t, s.RegisterService(service("w1"), false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "h", TCP: "127.0.0.1:1", Interval: time.Hour}))
	script := &checks.Definition{Name: "s", Args: []string{"true"}, Interval: time.Hour}
	for _, tc := range []struct {
		err  error
		want error
		text string
	}{
		{s.RegisterService(&registry.Service{}, false), registry.ErrInvalid, "Missing service name"},
		{s.RegisterService(service("a", script), false), registry.ErrScriptsDisabled, "Scripts are disabled on this agent from remote calls"},
		{s.RegisterCheck(script), registry.ErrScriptsDisabled, "enable_script_checks"},
		{s.RegisterCheck(&checks.Definition{Name: "d", DockerContainer: "c", Args: []string{"true"}, Interval: time.Hour}), registry.ErrScriptsDisabled, ""},
		{s.RegisterCheck(&checks.Definition{TTL: 1}), registry.ErrInvalid, "Missing check name"},
		{s.RegisterCheck(&checks.Definition{Name: "a", TTL: 1, Status: "ok"}), registry.ErrInvalid, "Bad check status"},
		{s.RegisterCheck(&checks.Definition{Name: "a\n", TTL: 1}), registry.ErrInvalid, "Invalid check: its ID contains a control character"},
		{s.RegisterCheck(&checks.Definition{Name: "a"}), registry.ErrInvalid, "Invalid check: TTL must be > 0"},
		{s.RegisterCheck(&checks.Definition{Name: "a", TTL: 1, ServiceID: "zz"}), registry.ErrUnknownService, `ServiceID "zz" does not exist`},
		{s.DeregisterService("web"), registry.ErrUnknownService, `Unknown service ID "web". Ensure that the service ID is passed, not the service name.`},
		{s.DeregisterCheck("x"), registry.ErrUnknownCheck, `Unknown check ID "x"`},
		{s.UpdateTTL("x", "passing", ""), registry.ErrUnknownCheck, ""},
		{s.UpdateTTL("h", "passing", ""), registry.ErrInvalid, "does not have associated TTL"},
		{s.ServiceMaintenance("zz", true, "", ""), registry.ErrUnknownService, "zz"},
	} {
		if !errors.Is(tc.err, tc.want) || !strings.Contains(tc.err.Error(), tc.text) {
			t.Errorf("%v, want %v %q", tc.err, tc.want, tc.text)
		}
	}
	must(t, s.RegisterCheck(&checks.Definition{Name: "t", TTL: time.Hour}))
	if err := s.UpdateTTL("t", "fine", ""); !errors.Is(err, registry.ErrInvalid) || err.Error() != "Invalid check status: 'fine'" {
		t.Error(err)
	}
	// Checks from files may run programs if the configuration allows it.
	file := *script
	file.Source = checks.SourceLocal
	must(t, s.RegisterCheck(&file))
}

func TestMaintenance(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	must(t, s.RegisterService(service("w1"), false))
	must(t, s.ServiceMaintenance("w1", true, "", ""))
	must(t, s.NodeMaintenance(true, "disk", ""))
	all := s.Checks()
	if m := all["_service_maintenance:w1"]; m == nil || m.Status != "critical" || m.Type != "maintenance" || m.ServiceID != "w1" || !strings.Contains(m.Notes, "no reason") {
		t.Errorf("%+v", m)
	}
	if m := all["_node_maintenance"]; m == nil || m.Status != "critical" || m.Notes != "disk" || m.ServiceID != "" {
		t.Errorf("%+v", m)
	}
	must(t, s.NodeMaintenance(true, "cpu", ""))
	if m := s.Checks()["_node_maintenance"]; m.Notes != "disk" {
		t.Errorf("the first reason is lost: %+v", m)
	}
	for _, replaceChecks := range []bool{false, true} {
		must(t, s.RegisterService(service("w1"), replaceChecks))
		if hasEnded := s.Checks()["_service_maintenance:w1"] == nil; hasEnded != replaceChecks {
			t.Errorf("a registration with replaceChecks = %t ends maintenance: %t", replaceChecks, hasEnded)
		}
	}
	must(t, s.ServiceMaintenance("w1", true, "", ""))
	must(t, s.ServiceMaintenance("w1", false, "", ""))
	must(t, s.NodeMaintenance(false, "", ""))
	must(t, s.NodeMaintenance(false, "", ""))
	if len(s.Checks()) != 0 {
		t.Errorf("%v", s.Checks())
	}
}

// reload replaces the services and checks from files.
func reload(t testing.TB, s *registry.Registry, services []*registry.Service, defs []*checks.Definition) *registry.Replacement {
	t.Helper()
	change, err := s.Prepare(services, defs)
	must(t, err)
	must(t, change.Apply())
	return change
}

func TestReload(t *testing.T) {
	file := func(id string, port int, defs ...*checks.Definition) *registry.Service {
		svc := service(id, defs...)
		svc.Port = port
		return svc
	}
	ttl := func(id string) *checks.Definition { return &checks.Definition{ID: id, Name: id, TTL: time.Hour} }
	s := newRegistry(t, registry.Config{
		Services: []*registry.Service{file("a", 1, ttl("a1"), ttl("a2")), file("b", 1)},
		Checks:   []*checks.Definition{ttl("n1"), ttl("n2")},
	})
	must(t, s.RegisterService(file("api", 1), false))
	must(t, s.RegisterCheck(&checks.Definition{ID: "extra", Name: "x", TTL: time.Hour, ServiceID: "a"}))
	for _, id := range []string{"a1", "a2", "n1", "extra"} {
		must(t, s.UpdateTTL(id, "passing", "ok"))
	}
	withService := ttl("n3")
	withService.ServiceID = "c"
	if _, err := s.Prepare(nil, []*checks.Definition{withService}); err == nil {
		t.Error("a check of an unknown service is accepted")
	}
	change := reload(t, s, []*registry.Service{file("a", 2, ttl("a1")), file("c", 1)}, []*checks.Definition{ttl("n1"), withService})
	services, all := s.Services(), s.Checks()
	if len(services) != 3 || services["a"].Port != 2 || services["c"] == nil || services["api"] == nil {
		t.Errorf("%v", services)
	}
	if len(all) != 4 || all["a1"].Status != "passing" || all["n1"].Status != "passing" || all["extra"] == nil || all["n3"].ServiceName != "web" {
		t.Errorf("%v", all)
	}
	must(t, change.Undo())
	if services, all = s.Services(), s.Checks(); len(services) != 3 || services["a"].Port != 1 || services["b"] == nil || all["a2"] == nil || all["n2"] == nil || all["n3"] != nil {
		t.Errorf("after Undo: %v %v", services, all)
	}
	reload(t, s, nil, nil)
	if services = s.Services(); len(services) != 1 || len(s.Checks()) != 0 {
		t.Errorf("%v %v", services, s.Checks())
	}
}

func TestChecksRunAndDeregister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: 10 * time.Second, DeregisterCriticalAfter: time.Second}), false))
		must(t, s.RegisterService(service("w2", &checks.Definition{TTL: 10 * time.Second}), false))
		must(t, s.UpdateTTL("service:w1", "passing", ""))
		must(t, s.UpdateTTL("service:w2", "passing", ""))
		stop := start(t, s)
		defer stop()
		time.Sleep(11 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["service:w1"]; hc.Status != "critical" || !strings.Contains(hc.Output, "TTL expired") {
			t.Errorf("%+v", hc)
		}
		must(t, s.UpdateTTL("service:w1", "warning", "late"))
		time.Sleep(9 * time.Second)
		synctest.Wait()
		if hc := s.Checks()["service:w1"]; hc.Status != "warning" {
			t.Errorf("%+v", hc)
		}
		time.Sleep(50 * time.Second)
		synctest.Wait()
		if !s.HasService("w1") {
			t.Error("removed before it was critical for the shortest allowed time")
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if s.HasService("w1") || !s.HasService("w2") {
			t.Errorf("%v", s.Services())
		}
	})
}

// A new check is critical until its first result. That does not count for deregister_critical_service_after: with
// a long interval, the first result can take longer.
func TestServiceIsNotRemovedBeforeTheFirstResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour, DeregisterCriticalAfter: time.Minute}), false))
		stop := start(t, s)
		defer stop()
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if !s.HasService("w1") {
			t.Fatal("removed before its check had a result")
		}
		must(t, s.UpdateTTL("service:w1", "critical", "")) // the same status and output as before
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if s.HasService("w1") {
			t.Error("critical for two minutes, and still there")
		}
	})
}

func TestAliasFollowsTheAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour}), false))
		must(t, s.RegisterService(service("side", &checks.Definition{AliasService: "w1"}), false))
		stop := start(t, s)
		defer stop()
		for _, status := range []string{"passing", "warning", "critical", "passing"} {
			must(t, s.UpdateTTL("service:w1", status, "x"))
			synctest.Wait()
			if hc := s.Checks()["service:side"]; hc.Status != status {
				t.Errorf("%s: %+v", status, hc)
			}
		}
		must(t, s.DeregisterService("w1"))
		synctest.Wait()
		if hc := s.Checks()["service:side"]; hc.Status != "critical" {
			t.Errorf("%+v", hc)
		}
	})
}

// Clients register their checks again at every start, with the status that a new check should have.
func TestAliasRegisteredAgainKeepsTheStatusOfItsTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour, Status: "critical"}), false))
		must(t, s.RegisterService(service("side"), false))
		stop := start(t, s)
		defer stop()
		for _, name := range []string{"a", "a", "a", "changed"} {
			must(t, s.RegisterCheck(&checks.Definition{ID: "a", Name: name, ServiceID: "side", AliasService: "w1", Status: "passing"}))
			synctest.Wait()
			if hc := s.Checks()["a"]; hc.Status != "critical" {
				t.Errorf("%+v", hc)
			}
		}
	})
}

func TestDiscardOutput(t *testing.T) {
	s := newRegistry(t, registry.Config{DiscardOutput: true})
	must(t, s.RegisterCheck(&checks.Definition{Name: "t", TTL: time.Hour}))
	must(t, s.UpdateTTL("t", "passing", "secret"))
	if hc := s.Checks()["t"]; hc.Output != "" || hc.Status != "passing" {
		t.Errorf("%+v", hc)
	}
	s.SetDiscardOutput(false)
	must(t, s.UpdateTTL("t", "passing", "now"))
	if hc := s.Checks()["t"]; hc.Output != "now" {
		t.Errorf("%+v", hc)
	}
}

// DNS answers with lan_ipv4 and the port of the service, so the tagged address lan must not get there.
func TestTagLANDoesNotReplaceTheAddress(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	svc := service("w1")
	svc.Address, svc.TaggedAddresses = "10.0.0.1", map[string]wire.ServiceAddress{"lan": {Address: "10.0.0.2", Port: 81}}
	must(t, s.RegisterService(svc, false))
	if ns, _ := s.Service("w1"); ns.TaggedAddresses["lan_ipv4"] != (wire.ServiceAddress{Address: "10.0.0.1", Port: 80}) {
		t.Errorf("got %v", ns.TaggedAddresses)
	}
}
