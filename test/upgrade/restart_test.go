package upgrade

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"lictor/test/harness"
)

// waysToRestart has each place that restarts an agent, or tells the operator how: its file, and an expression that finds the signal.
// The Ansible role restarts the unit of the package. packaging/test-packages.sh tests which signal an upgrade of the package uses.
var waysToRestart = []struct{ file, expr string }{
	{"packaging/files/lictor.service", `(?m)^RestartKillSignal=SIG(\w+)\n(?:#.*\n)*KillMode=mixed$`},
	{"docs/guides/containers.md", `--stop-signal=SIG(\w+)`},
	{"packaging/lictor-consul/consul.service", `(?m)^RestartKillSignal=SIG(\w+)\nKillMode=process$`},
	{"packaging/scripts/preinstall.sh", `echo SIG(QUIT|KILL)`},
	{"docs/guides/moving-by-hand.md", `ExecStop=\\nKillMode=process\\n(?:Restart)?KillSignal=SIG(\w+)`},
	{"docs/guides/moving-by-hand.md", `(?:--signal=|pkill -)([A-Z]+) `},
	{"docs/guides/rollback.md", `ExecStop=\\nKillMode=process\\n(?:Restart)?KillSignal=SIG(\w+)`},
	{"docs/guides/rollback.md", `(?:--signal=|pkill -)([A-Z]+) `},
	{"docs/guides/install.md", `KillSignal=SIG(\w+)`},
	{"docs/guides/maintenance.md", `kill -([A-Z]+) `},
	{"command/takeover/instructions.go", `KillMode=process\\n(?:Restart)?KillSignal=SIG(\w+)`},
	{"command/takeover/instructions.go", `(?:--signal=|signal :?= .*")([A-Z]+)`},
}

var signalsByName = map[string]syscall.Signal{
	"INT": syscall.SIGINT, "TERM": syscall.SIGTERM, "QUIT": syscall.SIGQUIT, "KILL": syscall.SIGKILL,
}

// restartSignals returns the names of the signals of waysToRestart.
func restartSignals(t *testing.T) []string {
	var names []string
	for _, way := range waysToRestart {
		text, err := os.ReadFile(filepath.Join("../..", way.file))
		harness.Must(t, err)
		found := regexp.MustCompile(way.expr).FindAllSubmatch(text, -1)
		if found == nil {
			t.Errorf("%s has nothing like %s", way.file, way.expr)
		}
		for _, m := range found {
			names = append(names, string(m[1]))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Each way to restart an agent keeps its services, its locks, the status of its checks, and its vote.
func TestRestartIsNoLeave(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	r := newRestarted(t, 3, nil)
	for _, name := range restartSignals(t) {
		r.restart(r.client, name)
		r.restart(r.follower(), name)
	}
	began, leader := time.Now(), harness.LeaderOf(t, r.c)
	mark := leader.Log().Mark()
	r.restart(leader, "QUIT")
	if !strings.Contains(leader.Log().Since(mark), "transferred leadership") {
		harness.FailSince(t, began, fmt.Errorf("%s has stopped without a transfer of its leadership", leader.Name))
	}
}

// After a crash, systemd must start the agent before lictor lock gives up, which takes three seconds. With so short a pause, the
// default start limit would leave the agent stopped after five failed starts.
func TestUnitsRestartSoonAfterACrash(t *testing.T) {
	for _, file := range []string{"packaging/files/lictor.service", "packaging/lictor-consul/consul.service"} {
		text, err := os.ReadFile(filepath.Join("../..", file))
		harness.Must(t, err)
		harness.WantMatch(t, file, string(text), `(?ms)^StartLimitIntervalSec=0$.*^\[Service\]$.*^RestartSec=1$`)
	}
}

// The restart that upgrades an agent from the last release keeps its services, its locks, and the status of its checks.
func TestUpgradeIsNoLeave(t *testing.T) {
	old := lastRelease(t)
	t.Parallel()
	r := newRestarted(t, 1, func(a *harness.Agent) { harness.RunOlder(a, old) })
	r.restart(r.client, "QUIT") // as the unit does it
	r.restart(r.c.Agents()[0], "TERM")
}

// A client of Consul is replaced as lictor takeover says.
func TestTakeoverIsNoLeave(t *testing.T) {
	consul := harness.Consul(t)
	t.Parallel()
	r := newRestarted(t, 1, func(a *harness.Agent) { a.Run(consul) }, "udp", "h2ping", "os_service")
	r.restart(r.client, "KILL")
}

// restarted is a cluster in which each agent has checks of every kind, and holds a lock that is tied to them.
type restarted struct {
	*testing.T
	c      *harness.Cluster
	client *harness.Agent
	before map[string]string // see state
}

// newRestarted starts the cluster. first, which may be nil, chooses the program that an agent runs until its first restart. That
// program does not know the kinds of checks in unknown.
func newRestarted(t *testing.T, servers int, first func(*harness.Agent), unknown ...string) *restarted {
	r := &restarted{T: t, c: harness.NewChecked(t)}
	for i := range servers {
		r.c.AddServer(fmt.Sprint("s", i+1)).Set(harness.Keys{"bootstrap_expect": servers})
	}
	r.client = r.c.AddClient("c1")
	kinds := checksOfEveryKind(t, r.c)
	maps.DeleteFunc(kinds, func(kind string, _ harness.Keys) bool { return slices.Contains(unknown, kind) })
	for _, a := range r.c.Agents() {
		if first != nil {
			first(a)
		}
		a.Env("PATH=" + r.c.Dir + string(os.PathListSeparator) + os.Getenv("PATH"))
		harness.Configure(t, a, harness.SteadyLeader, harness.Keys{
			"services": servicesWith(kinds, "file"), "enable_script_checks": true,
			"leave_on_terminate": !a.Server || first == nil,           // TestUpgradeIsNoLeave restarts its server with SIGTERM
			"gossip_lan":         harness.Keys{"suspicion_mult": 300}, // on a busy machine, a start can take very long
		})
	}
	harness.Must(t, r.c.StartAll())
	r.put(r.client, "/v1/catalog/register", harness.Keys{"Node": "external", "Address": r.c.IP(101), "Service": harness.Keys{"Service": "db"}})
	for _, a := range r.c.Agents() {
		for _, service := range servicesWith(kinds, "api") {
			r.put(a, "/v1/agent/service/register", service)
		}
		r.put(a, "/v1/agent/check/pass/service:file-ttl", nil)
		r.put(a, "/v1/agent/check/pass/service:api-ttl", nil)
		r.put(a, "/v1/agent/service/register", harness.Keys{"name": "paused"})
		r.put(a, "/v1/agent/service/maintenance/paused?enable=true", nil)
		r.put(a, "/v1/agent/service/register", harness.Keys{"name": "zz", "check": harness.Keys{"ttl": "1h"}})
	}
	for _, a := range r.c.Agents() {
		tied := r.passing(a, 2*len(kinds)+1) // with serfHealth
		var session struct{ ID string }
		harness.Must(t, json.Unmarshal(r.put(a, "/v1/session/create", harness.Keys{"Checks": tied}), &session))
		harness.WantMatch(t, "the answer to the lock", string(r.put(a, "/v1/kv/lock/"+a.Name+"?acquire="+session.ID, nil)), "true")
		r.synced(a)
	}
	r.before = r.state()
	return r
}

// checksOfEveryKind returns checks that pass, by name. It starts their targets.
func checksOfEveryKind(t *testing.T, c *harness.Cluster) map[string]harness.Keys {
	web := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(web.Close)
	tcp, err := net.Listen("tcp", c.IP(100)+":0")
	harness.Must(t, err)
	rpc := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(rpc, health.NewServer())
	go rpc.Serve(tcp)
	t.Cleanup(rpc.Stop)
	udp, err := net.ListenPacket("udp", c.IP(100)+":0")
	harness.Must(t, err)
	t.Cleanup(func() { udp.Close() })
	go func() {
		for b := make([]byte, 100); ; {
			_, from, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			udp.WriteTo([]byte("here"), from)
		}
	}()
	harness.Must(t, os.WriteFile(filepath.Join(c.Dir, "systemctl"), []byte("#!/bin/sh\necho active\n"), 0o755))

	kinds := map[string]harness.Keys{
		"http":        {"http": web.URL},
		"with-status": {"http": web.URL, "status": "critical"},
		"tcp":         {"tcp": web.Listener.Addr().String()},
		"udp":         {"udp": udp.LocalAddr().String()},
		"grpc":        {"grpc": tcp.Addr().String()},
		"h2ping":      {"h2ping": tcp.Addr().String(), "h2ping_use_tls": false},
		"script":      {"args": []string{"true"}},
		"os_service":  {"os_service": "db"},
	}
	if runtime.GOOS != "linux" {
		delete(kinds, "os_service")
	}
	for _, check := range kinds {
		check["interval"], check["timeout"] = "2s", "2m"
	}
	kinds["ttl"] = harness.Keys{"ttl": "1h"}
	kinds["alias"] = harness.Keys{"alias_service": "file-http"}
	kinds["remote-alias"] = harness.Keys{"alias_node": "external"}
	return kinds
}

// servicesWith returns a service for each check, as a file or the API takes it.
func servicesWith(kinds map[string]harness.Keys, source string) (services []harness.Keys) {
	for kind, settings := range kinds {
		check := harness.Keys{}
		for key, value := range settings {
			if source == "api" {
				key = strings.ReplaceAll(key, "_", "")
			}
			check[key] = value
		}
		services = append(services, harness.Keys{"name": source + "-" + kind, "check": check})
	}
	return services
}

func (r *restarted) put(a *harness.Agent, path string, body harness.Keys) (answer []byte) {
	r.Helper()
	b, err := json.Marshal(body)
	harness.Must(r, err)
	harness.Await(r, "PUT "+path+" at "+a.Name, func() (err error) {
		answer, err = a.Do(http.MethodPut, path, b)
		return err
	})
	return answer
}

func (r *restarted) get(path string, v any) {
	r.Helper()
	harness.Await(r, path, func() error { return r.client.GetJSON(path, v) })
}

// passing waits until the catalog has n passing checks of an agent, and returns their IDs.
func (r *restarted) passing(a *harness.Agent, n int) (ids []string) {
	harness.Await(r, "the checks of "+a.Name, func() error {
		var all api.HealthChecks
		r.get("/v1/health/node/"+a.Name, &all)
		ids = nil
		others := ""
		for _, hc := range all {
			if hc.Status == api.HealthPassing {
				ids = append(ids, hc.CheckID)
			} else {
				others += hc.CheckID + ": " + hc.Output + "\n"
			}
		}
		if len(ids) != n {
			return fmt.Errorf("%d of %d pass, and these do not:\n%s", len(ids), n, others)
		}
		return nil
	})
	return ids
}

// synced waits until the agent has sent all that it had to. It changes the check that is sent last.
func (r *restarted) synced(a *harness.Agent) {
	for _, status := range []string{api.HealthWarning, api.HealthCritical} {
		r.put(a, "/v1/agent/check/update/service:zz", harness.Keys{"Status": status})
		harness.Await(r, a.Name+" to update the catalog", func() error {
			var all api.HealthChecks
			r.get("/v1/health/checks/zz", &all)
			if !slices.ContainsFunc(all, func(hc *api.HealthCheck) bool { return hc.Node == a.Name && hc.Status == status }) {
				return fmt.Errorf("its check is not %s", status)
			}
			return nil
		})
	}
}

// state returns all that has to stay, by name. A check that is critical for only a moment ends the session that holds the lock.
func (r *restarted) state() map[string]string {
	state := map[string]string{}
	var checks api.HealthChecks
	r.get("/v1/health/state/any", &checks)
	for _, hc := range checks {
		state[hc.Node+" "+hc.CheckID] = fmt.Sprintf("%s, created at %d", hc.Status, hc.CreateIndex)
	}
	var locks api.KVPairs
	r.get("/v1/kv/lock?recurse", &locks)
	for _, lock := range locks {
		state[lock.Key] = "held by " + cmp.Or(lock.Session, "nobody")
	}
	var raft api.RaftConfiguration
	r.get("/v1/operator/raft/configuration", &raft)
	for _, s := range raft.Servers {
		state["vote of "+s.ID] = fmt.Sprint(s.Voter)
	}
	return state
}

func (r *restarted) follower() *harness.Agent {
	leader := harness.LeaderOf(r.T, r.c)
	return slices.DeleteFunc(r.c.Agents(), func(a *harness.Agent) bool { return a == leader })[0]
}

// restart stops an agent with a signal, starts today's program, and compares the state.
func (r *restarted) restart(a *harness.Agent, signal string) {
	r.Helper()
	_, err := a.Stop(signalsByName[signal])
	harness.Must(r, err)
	a.Wrap()
	a.Run("")
	harness.Must(r, a.Return())
	r.synced(a)
	now := r.state()
	var changes []string
	for name, was := range r.before {
		if now[name] != was {
			changes = append(changes, fmt.Sprintf("%s: %s -> %s", name, was, cmp.Or(now[name], "gone")))
		}
	}
	if slices.Sort(changes); changes != nil {
		r.Fatalf("after SIG%s and a start of %s:\n%s", signal, a.Name, strings.Join(changes, "\n"))
	}
}
