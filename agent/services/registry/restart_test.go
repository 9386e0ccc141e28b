package registry_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// never is an interval whose first run comes later than the end of a test.
const never = 1000000 * time.Hour

var errNoServer = errors.New("no server answers")

// restarts runs one agent again and again, with the same data directory and the same catalog.
type restarts struct {
	*testing.T
	*registry.Registry
	catalog *catalog
	cfg     registry.Config
	stop    func()
}

// newRestarts returns an agent that has registered the services, and has stopped. Gossip has never lost its machine.
func newRestarts(t *testing.T, fromFiles, fromAPI []*registry.Service) *restarts {
	r := &restarts{T: t, catalog: newCatalog()}
	r.cfg = registry.Config{
		RPC: r.catalog, DataDir: t.TempDir(), AllowScripts: true, Services: fromFiles,
		Unanswered: func(err error) bool { return errors.Is(err, errNoServer) },
	}
	r.start()
	for _, svc := range fromAPI {
		must(t, r.RegisterService(svc, false))
	}
	synctest.Wait()
	r.stop()
	r.setSerfHealth(wire.HealthPassing, 5)
	return r
}

func (r *restarts) start() {
	r.catalog.writes()
	r.Registry = newRegistry(r, r.cfg)
	r.stop = start(r, r.Registry)
	synctest.Wait()
}

// crash removes what an agent writes only if it stops in order.
func (r *restarts) crash() {
	must(r, os.RemoveAll(filepath.Join(r.cfg.DataDir, "checks", "state", "stopped.json")))
}

// setSerfHealth changes the check of gossip. The other checks have the index 9.
func (r *restarts) setSerfHealth(status string, index uint64) {
	r.catalog.checks[wire.Fold(wire.SerfHealth)] = &wire.HealthCheck{
		CheckID: wire.SerfHealth, Status: status, RaftIndex: wire.RaftIndex{ModifyIndex: index},
	}
}

// want checks the status of all checks at the agent.
func (r *restarts) want(when, status string) {
	r.Helper()
	for id, hc := range r.Checks() {
		if hc.Status != status {
			r.Errorf("%s: %s is %s, not %s: %s", when, id, hc.Status, status, hc.Output)
		}
	}
}

// everyKind returns a service for each kind of check and each initial status. Its aliases follow a service with a TCP check.
func everyKind(prefix string) (services []*registry.Service) {
	kinds := map[string]checks.Definition{
		"script": {Args: []string{"true"}}, "http": {HTTP: "http://127.0.0.1:1/"}, "tcp": {TCP: "127.0.0.1:1"}, "udp": {UDP: "127.0.0.1:1"},
		"grpc": {GRPC: "127.0.0.1:1"}, "h2ping": {H2Ping: "127.0.0.1:1"}, "ttl": {TTL: time.Hour},
		"alias":        {AliasService: prefix + "tcp-"},
		"alias-chain":  {AliasService: prefix + "alias-"},
		"alias-remote": {AliasNode: "other", AliasService: prefix + "tcp-"},
	}
	if runtime.GOOS == "linux" {
		kinds["os_service"] = checks.Definition{OSService: "db"}
	}
	for name, d := range kinds {
		if d.Kind() != checks.KindTTL && d.Kind() != checks.KindAlias {
			d.Interval = never
		}
		for _, status := range []string{"", wire.HealthPassing, wire.HealthCritical} {
			def := d
			def.Status = status
			services = append(services, service(prefix+name+"-"+status, &def))
		}
	}
	return services
}

func TestChecksKeepTheirStatusDuringARestart(t *testing.T) {
	t.Parallel()
	for _, status := range []string{wire.HealthPassing, wire.HealthWarning, wire.HealthCritical} {
		t.Run(status, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newCrashed(t, status, everyKind("file-"), everyKind("api-"))
				for _, way := range []struct {
					crashed     bool
					serversLate bool // the agent knows no server in its first seconds
				}{{true, false}, {true, true}, {false, false}, {false, true}} {
					when := fmt.Sprintf("%+v", way)
					if way.crashed {
						r.crash()
					}
					r.catalog.requests = nil
					if way.serversLate {
						r.catalog.fail = errNoServer
					}
					r.start()
					if !way.crashed {
						r.want(when+", at once", status)
					}
					time.Sleep(3 * time.Second)
					r.catalog.with(func() { r.catalog.fail = nil })
					time.Sleep(time.Minute)
					r.stop()
					r.wantAlways(when, status)
				}
			})
		})
	}
}

// A status from before the start does not count if the services may have stopped meanwhile.
func TestStatusAfterAnAbsence(t *testing.T) {
	const passing, critical = wire.HealthPassing, wire.HealthCritical
	for name, tc := range map[string]struct {
		program string // of the check
		absence func(*restarts)
		want    string
	}{
		"a restart":              {"false", func(*restarts) {}, passing},
		"the agent has left":     {"true", leave, critical},
		"gossip has lost it":     {"true", func(r *restarts) { time.Sleep(time.Minute); r.setSerfHealth(critical, 10) }, critical},
		"found again, and well":  {"true", func(r *restarts) { time.Sleep(time.Minute); r.setSerfHealth(passing, 10) }, passing},
		"found again, and ill":   {"no-such-program", func(r *restarts) { time.Sleep(time.Minute); r.setSerfHealth(passing, 10) }, critical},
		"never missed, and well": {"true", func(*restarts) { time.Sleep(time.Hour) }, passing}, // as the only server of a cluster
		"never missed, and ill":  {"no-such-program", func(*restarts) { time.Sleep(time.Hour) }, critical},
		"the file is not intact": {"false", damageStatuses, passing},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				def := &checks.Definition{Args: []string{tc.program}, Interval: never, FailuresBeforeCritical: 3}
				r := newRestarts(t, []*registry.Service{service("w1", def)}, nil)
				r.catalog.checks["service:w1"].Status = passing
				r.crash()
				r.start()
				r.stop()
				tc.absence(r)
				r.catalog.requests = nil
				r.start()
				defer r.stop()
				r.want("the agent", tc.want)
				if got := r.catalog.checks["service:w1"].Status; got != tc.want {
					t.Errorf("the catalog has %s", got)
				}
				r.wantAlways("since the absence", tc.want)
			})
		})
	}
}

// After an absence, the old status of a check holds only briefly. A hung service is not offered until its check times out.
func TestCheckWithoutAResultAfterAnAbsence(t *testing.T) {
	for name, absence := range map[string]func(*restarts){
		"gossip has lost the agent": func(r *restarts) { r.setSerfHealth(wire.HealthPassing, 10) },
		"ACLs hide the check":       func(r *restarts) { r.cfg.RPC = filtering{r.catalog} },
		"it was stopped for long":   func(r *restarts) { r.start(); r.stop(); time.Sleep(time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				hangs := &checks.Definition{AliasService: "w2"} // aliases of each other get no result
				r := newCrashed(t, wire.HealthPassing, nil, []*registry.Service{
					service("w1", hangs), service("w2", &checks.Definition{AliasService: "w1"}),
				})
				absence(r)
				r.start()
				defer r.stop()
				for _, want := range []string{wire.HealthPassing, wire.HealthCritical} {
					time.Sleep(3 * time.Second)
					r.catalog.with(func() {
						if got := r.catalog.checks["service:w1"].Status; got != want {
							t.Errorf("the catalog has %s, want %s", got, want)
						}
					})
				}
			})
		})
	}
}

func TestInitialStatusEndsNoFailureAfterAnAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newCrashed(t, wire.HealthCritical, nil, []*registry.Service{
			service("w1", &checks.Definition{AliasService: "w2", Status: wire.HealthPassing}),
			service("w2", &checks.Definition{AliasService: "w1", Status: wire.HealthPassing}),
		})
		r.setSerfHealth(wire.HealthPassing, 10)
		r.start()
		defer r.stop()
		time.Sleep(time.Minute)
		r.wantAlways("after the start", wire.HealthCritical)
	})
}

// The status in a registration says how the service was at that time. The status in a file is meant for every start.
func TestInitialStatusAfterAnAbsence(t *testing.T) {
	for name, absence := range map[string]func(*restarts){
		"it has left":             leave,
		"it was stopped for long": func(r *restarts) { r.start(); r.stop() },
		"it has crashed":          (*restarts).crash,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newCrashed(t, wire.HealthPassing, everyKind("file-"), everyKind("api-"))
				absence(r)
				time.Sleep(2 * time.Hour)
				for id, hc := range newRegistry(t, r.cfg).Checks() {
					want := wire.HealthCritical
					if strings.HasPrefix(id, "service:file-") && strings.HasSuffix(id, wire.HealthPassing) {
						want = wire.HealthPassing
					}
					if hc.Status != want {
						t.Errorf("%s starts as %s, want %s", id, hc.Status, want)
					}
				}
			})
		})
	}
}

func leave(r *restarts) {
	r.start()
	r.Leave(r.Context())
	r.stop()
	r.catalog.node = nil
	clear(r.catalog.checks)
}

func damageStatuses(r *restarts) {
	must(r, os.WriteFile(filepath.Join(r.cfg.DataDir, "checks", "state", "stopped.json"), []byte(`{"Checks":`), 0o600))
}

// A program cannot report while its agent is away.
func TestTTLOutlastsARestart(t *testing.T) {
	for name, tc := range map[string]struct {
		runs, away time.Duration // after the last report, with a TTL of 20 seconds
		crashed    bool
		want       string
	}{
		"a report is missed":               {9 * time.Second, 2 * time.Second, false, wire.HealthPassing},
		"a report is missed in a crash":    {9 * time.Second, 2 * time.Second, true, wire.HealthPassing},
		"it expires during a restart":      {19 * time.Second, 2 * time.Second, false, wire.HealthPassing},
		"it expires during a crash":        {19 * time.Second, 2 * time.Second, true, wire.HealthCritical},
		"it expires during a long absence": {time.Second, 21 * time.Second, false, wire.HealthCritical},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRestarts(t, []*registry.Service{service("w1", &checks.Definition{TTL: 20 * time.Second})}, nil)
				r.start()
				must(t, r.UpdateTTL("service:w1", wire.HealthPassing, ""))
				time.Sleep(tc.runs)
				r.stop()
				if tc.crashed {
					r.crash()
				}
				time.Sleep(tc.away)
				r.start()
				defer r.stop()
				time.Sleep(20*time.Second - time.Millisecond)
				r.want("before its end", tc.want)
				time.Sleep(2 * time.Millisecond)
				r.want("after its end", wire.HealthCritical)
			})
		})
	}
}

// As in Consul, only a report that has not expired, or the status in a file, makes a TTL check pass after a reboot.
func TestTTLAfterAReboot(t *testing.T) {
	const passing, critical = wire.HealthPassing, wire.HealthCritical
	reboot := func(r *restarts, down time.Duration) { r.stop(); r.crash(); time.Sleep(down); r.start() }
	for name, tc := range map[string]struct {
		event            func(*restarts)
		silent, reported string // the status of a check from the API, without and with a report
	}{
		"reload":               {func(r *restarts) { reload(r.T, r.Registry, r.cfg.Services, nil) }, passing, passing},
		"restart":              {func(r *restarts) { r.stop(); r.start() }, passing, passing},
		"shutdown":             {func(r *restarts) { r.stop(); time.Sleep(time.Minute); r.start() }, critical, passing},
		"unnoticed power loss": {func(r *restarts) { reboot(r, time.Second) }, critical, passing},
		"power loss":           {func(r *restarts) { r.setSerfHealth(passing, 10); reboot(r, time.Minute) }, critical, passing},
		"long power loss":      {func(r *restarts) { reboot(r, 2*time.Hour) }, critical, critical},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ttl := func(id string) *registry.Service {
					return service(id, &checks.Definition{ID: id, TTL: time.Hour, Status: passing})
				}
				r := newRestarts(t, []*registry.Service{ttl("silent-file"), ttl("reported-file")}, nil)
				r.start()
				defer func() { r.stop() }()
				must(t, errors.Join(r.RegisterService(ttl("silent"), false), r.RegisterService(ttl("reported"), false)))
				must(t, errors.Join(r.UpdateTTL("reported", passing, ""), r.UpdateTTL("reported-file", passing, "")))
				synctest.Wait()
				tc.event(r)
				synctest.Wait()
				for id, want := range map[string]string{"silent": tc.silent, "reported": tc.reported, "silent-file": passing, "reported-file": passing} {
					if local, remote := r.Checks()[id].Status, r.catalog.checks[id].Status; local != want || remote != want {
						t.Errorf("%s is %s at the agent and %s in the catalog, want %s", id, local, remote, want)
					}
				}
			})
		})
	}
}

// The first result after a restart has to repeat as often as any other one.
func TestThresholdsOutlastARestart(t *testing.T) {
	for was, program := range map[string]string{wire.HealthPassing: "no-such-program", wire.HealthCritical: "true"} {
		synctest.Test(t, func(t *testing.T) {
			def := &checks.Definition{Args: []string{program}, Interval: time.Hour, SuccessBeforePassing: 3, FailuresBeforeCritical: 3}
			r := newRestarts(t, []*registry.Service{service("w1", def)}, nil)
			r.catalog.checks["service:w1"].Status = was
			r.crash()
			r.start()
			defer r.stop()
			time.Sleep(2 * time.Hour)
			r.want("after two results", was)
			time.Sleep(time.Hour)
			synctest.Wait()
			if hc, _ := r.Check("service:w1"); hc.Status == was {
				t.Errorf("it is still %s after three results", was)
			}
		})
	}
}

// A check that uses a port of the agent fails while the agent stops.
func TestStoppedChecksKeepTheirStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		def := &checks.Definition{Args: []string{"no-such-program"}, Interval: time.Hour, Status: wire.HealthPassing}
		r := newRestarts(t, []*registry.Service{service("w1", def)}, nil)
		r.start()
		defer r.stop()
		r.StopChecks()
		time.Sleep(2 * time.Hour)
		r.want("after StopChecks", wire.HealthPassing)
	})
}

// An alias of another node keeps its status while the servers restart, but not for ever.
func TestAliasOutlastsARestartOfTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRestarts(t, []*registry.Service{service("w1", &checks.Definition{AliasNode: "other"})}, nil)
		r.start()
		defer r.stop()
		r.catalog.with(func() { r.catalog.fail = errNoServer })
		time.Sleep(29 * time.Second)
		r.want("after a short time", wire.HealthPassing)
		time.Sleep(3 * time.Minute)
		r.want("after a long time", wire.HealthCritical)
	})
}

// newCrashed returns an agent that has crashed while all its checks had the given status.
func newCrashed(t *testing.T, status string, fromFiles, fromAPI []*registry.Service) *restarts {
	r := newRestarts(t, fromFiles, fromAPI)
	r.start()
	for id, hc := range r.Checks() {
		if hc.Type == checks.KindTTL {
			must(t, r.UpdateTTL(id, status, ""))
		}
	}
	r.stop()
	for id, hc := range r.catalog.checks {
		if id != wire.Fold(wire.SerfHealth) {
			hc.Status = status
		}
	}
	r.crash()
	r.catalog.requests = nil
	return r
}

// wantAlways is like want. It also checks that the servers have never received another status.
func (r *restarts) wantAlways(when, status string) {
	r.Helper()
	r.want(when, status)
	r.catalog.with(func() {
		for _, req := range r.catalog.requests {
			for _, hc := range append(req.Checks, req.Check) {
				if hc != nil && hc.Status != status {
					r.Errorf("%s: the servers were told that %s is %s: %s", when, hc.CheckID, hc.Status, hc.Output)
				}
			}
		}
	})
}

// withoutStatus returns those of everyKind that have no initial status. They have the given token.
func withoutStatus(prefix, token string) []*registry.Service {
	services := slices.DeleteFunc(everyKind(prefix), func(svc *registry.Service) bool { return svc.Checks[0].Status != "" })
	for _, svc := range services {
		svc.Token = token
	}
	return services
}

// Many programs register again as soon as their agent answers, which is before it has found a server.
func TestRegistrationDuringARestart(t *testing.T) {
	for name, token := range map[string]string{"unchanged": "old", "changed": "new"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newCrashed(t, wire.HealthPassing, withoutStatus("file-", "old"), withoutStatus("api-", "old"))
				r.catalog.fail = errNoServer
				r.start()
				defer r.stop()
				for _, svc := range withoutStatus("api-", token) {
					must(t, r.RegisterService(svc, true))
				}
				reload, err := r.Prepare(withoutStatus("file-", token), nil)
				must(t, err)
				must(t, reload.Apply())
				r.catalog.with(func() { r.catalog.fail = nil })
				time.Sleep(time.Minute)
				r.wantAlways("after the start", wire.HealthPassing)
			})
		})
	}
}

// filtering is a catalog that hides the services of this agent. To read the check of a service, one token needs rights for both
// the node and the service. Often the agent's token has the first right, and the service's token has the second.
type filtering struct{ *catalog }

func (f filtering) Call(ctx context.Context, method string, args, reply any) error {
	err := f.catalog.Call(ctx, method, args, reply)
	switch reply := reply.(type) {
	case *wire.IndexedNodeServiceList:
		reply.NodeServices.Services, reply.ResultsFilteredByACLs = nil, true
	case *wire.IndexedHealthChecks:
		reply.HealthChecks = slices.DeleteFunc(reply.HealthChecks, func(hc *wire.HealthCheck) bool { return hc.ServiceID != "" })
		reply.ResultsFilteredByACLs = true
	}
	return err
}

func TestRestartWithATokenThatReadsNoServices(t *testing.T) {
	for name, tc := range map[string]struct {
		def   checks.Definition // of the service w1; w2 is its alias
		after time.Duration
		want  string
	}{
		"well":                  {checks.Definition{Args: []string{"true"}, Interval: never, SuccessBeforePassing: 3}, 0, wire.HealthPassing},
		"ill":                   {checks.Definition{Args: []string{"no-such-program"}, Interval: never}, 0, wire.HealthCritical},
		"ttl":                   {checks.Definition{TTL: time.Hour}, 0, wire.HealthPassing},
		"aliases of each other": {checks.Definition{AliasService: "w2"}, 6 * time.Second, wire.HealthCritical},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				alias := service("w2", &checks.Definition{AliasService: "w1"})
				r := newCrashed(t, wire.HealthPassing, []*registry.Service{service("w1", &tc.def)}, []*registry.Service{alias})
				r.cfg.RPC = filtering{r.catalog}
				r.start()
				defer r.stop()
				time.Sleep(tc.after)
				r.wantAlways("after the start", tc.want)
				if writes := r.catalog.writes(); !slices.Contains(writes, "+check service:w1") || !slices.Contains(writes, "+check service:w2") {
					t.Errorf("the agent has written only %q", writes)
				}
			})
		})
	}
}

// A server serves its API only after it has loaded its snapshot. No program can report until then.
func TestTTLOutlastsASlowStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newCrashed(t, wire.HealthPassing, []*registry.Service{service("w1", &checks.Definition{TTL: 5 * time.Second})}, nil)
		r.Registry = newRegistry(t, r.cfg)
		time.Sleep(6 * time.Second)
		defer start(t, r.Registry)()
		time.Sleep(4 * time.Second)
		r.wantAlways("within the TTL", wire.HealthPassing)
		time.Sleep(2 * time.Second)
		r.want("after the TTL", wire.HealthCritical)
	})
}

// After a crash, a run can end before a server has said which status the check had.
func TestThresholdsHoldBeforeAServerAnswers(t *testing.T) {
	const passing, critical = wire.HealthPassing, wire.HealthCritical
	for name, tc := range map[string]struct {
		was, program string
		runs         time.Duration
		want         string
	}{
		"one failure":     {passing, "no-such-program", 1, passing},
		"one success":     {critical, "true", 1, critical},
		"three failures":  {passing, "no-such-program", 3, critical},
		"three successes": {critical, "true", 3, passing},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				def := &checks.Definition{Args: []string{tc.program}, Interval: time.Minute, SuccessBeforePassing: 3, FailuresBeforeCritical: 3}
				r := newCrashed(t, tc.was, []*registry.Service{service("w1", def)}, nil)
				r.catalog.fail = errNoServer
				r.start()
				defer r.stop()
				time.Sleep(tc.runs * def.Interval)
				r.catalog.with(func() { r.catalog.fail = nil })
				time.Sleep(def.Interval)
				r.wantAlways("after the answer", tc.want)
			})
		})
	}
}

// newWithheld returns a running agent that may not read its services. The first check of w1 gets no result, because it and the check
// of w2 are aliases of each other. The second check of w1 has a TTL.
func newWithheld(t *testing.T) *restarts {
	r := newCrashed(t, wire.HealthPassing, nil, []*registry.Service{
		service("w1", &checks.Definition{ID: "slow", AliasService: "w2"}, &checks.Definition{ID: "ttl", TTL: time.Hour}),
		service("w2", &checks.Definition{AliasService: "w1"}),
	})
	r.cfg.RPC = filtering{r.catalog}
	r.start()
	return r
}

// A check without a result does not keep a service in discovery that another check takes out.
func TestWithheldCheckHidesNoFailure(t *testing.T) {
	for id, fail := range map[string]func(*restarts) error{
		"ttl":                          func(r *restarts) error { return r.UpdateTTL("ttl", wire.HealthCritical, "") },
		wire.ServiceMaintPrefix + "w1": func(r *restarts) error { return r.ServiceMaintenance("w1", true, "", "") },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newWithheld(t)
			defer r.stop()
			must(t, fail(r))
			synctest.Wait()
			r.catalog.with(func() {
				for id, want := range map[string]string{id: wire.HealthCritical, "slow": wire.HealthPassing} {
					if hc := r.catalog.checks[id]; hc == nil || hc.Status != want {
						t.Errorf("%s is not %s in the catalog: %+v", id, want, hc)
					}
				}
			})
		})
	}
}

// A check that replaces a withheld check runs at once too. Otherwise it would be sent as critical before its first run.
func TestWithheldCheckIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newWithheld(t)
		defer r.stop()
		must(t, r.RegisterService(service("w1", &checks.Definition{ID: "slow", Args: []string{"true"}, Interval: never}), false))
		time.Sleep(time.Minute)
		r.wantAlways("after the change", wire.HealthPassing)
	})
}
