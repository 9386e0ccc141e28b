package registry_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// never is an interval whose first probe comes later than the end of a test.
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
				r := newRestarts(t, everyKind("file-"), everyKind("api-"))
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
					r.want(when, status)
					r.stop()
					for _, req := range r.catalog.requests {
						for _, hc := range append(req.Checks, req.Check) {
							if hc != nil && hc.Status != status {
								t.Errorf("%s: the servers were told that %s is %s: %s", when, hc.CheckID, hc.Status, hc.Output)
							}
						}
					}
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
				r.start()
				defer r.stop()
				r.want("the agent", tc.want)
				if got := r.catalog.checks["service:w1"].Status; got != tc.want {
					t.Errorf("the catalog has %s", got)
				}
				if writes := r.catalog.writes(); tc.want == passing && len(writes) > 0 {
					t.Errorf("the agent has written %q", writes)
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
		lasts      time.Duration // after the start
	}{
		"a report is missed":          {9 * time.Second, 2 * time.Second, false, 19 * time.Second},
		"it expires during a restart": {19 * time.Second, 2 * time.Second, false, 9 * time.Second},
		"it expires during a crash":   {19 * time.Second, 2 * time.Second, true, 5 * time.Second},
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
				time.Sleep(tc.lasts - time.Millisecond)
				r.want("before its end", wire.HealthPassing)
				time.Sleep(2 * time.Millisecond)
				r.want("after its end", wire.HealthCritical)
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
