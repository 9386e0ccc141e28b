// Package takeover_test takes over clusters of the real Consul while they are in use, and gives them back.
//
// Old releases of Consul lack raft/wal and the transfer of the leadership. test/upgrade/exchange_servers_test.go has a stand-in for those.
//
//	make test-takeovers SEED=17 TAKEOVERS=1    repeats one random takeover
package takeover_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"syscall"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(4)
	os.Exit(harness.Main(m))
}

type keys = map[string]any

var must = harness.Must

func poll(t testing.TB, what string, ok func() error) {
	t.Helper()
	must(t, harness.Poll(what, ok))
}

// cluster has three servers and two clients, all of which run Consul at first.
type cluster struct {
	*testing.T
	agents  *harness.Cluster
	release consul.Release
	servers []*harness.Agent
	clients []*harness.Agent
	client  *harness.Agent // the one that programs and the command use
	secured *secured       // nil without encryption and access control

	defaultTimers bool // see harness.Agent.DefaultTimers
}

// newCluster starts a cluster of Consul, and stores something of each kind in it.
func newCluster(t *testing.T, secure bool) *cluster {
	t.Helper()
	return startCluster(&cluster{T: t}, secure)
}

// startCluster is newCluster, for a cluster that has only its test and its options.
func startCluster(m *cluster, secure bool) *cluster {
	m.Helper()
	t := m.T
	m.release = consul.Find(t)
	m.agents = harness.NewChecked(t)
	if secure {
		m.secured = newSecured(m)
	}
	for _, name := range []string{"s1", "s2", "s3"} {
		s := m.add(m.agents.AddServer(name))
		s.Set(keys{"bootstrap_expect": 3, "autopilot": keys{"cleanup_dead_servers": true, "server_stabilization_time": "1s"}})
		s.Set(keys{"raft_snapshot_threshold": 50, "raft_snapshot_interval": "1s", "raft_trailing_logs": 50}) // each program reads snapshots of the other
		m.servers = append(m.servers, s)
	}
	m.start(m.servers...)
	poll(t, "a leader", func() error { _, err := m.servers[0].Do(http.MethodPut, "/v1/kv/first", nil); return err })
	if secure {
		m.secured.makeTokens()
	}
	m.clients = []*harness.Agent{m.add(m.agents.AddClient("c1")), m.add(m.agents.AddClient("c2"))}
	m.client = m.clients[0]
	m.start(m.clients...)
	must(t, m.agents.WaitMembers()) // the command counts the clients that its agent knows when it begins
	m.fill()
	return m
}

// add configures an agent, which runs Consul.
func (m *cluster) add(a *harness.Agent) *harness.Agent {
	a.Run(m.release.Program)
	a.DefaultTimers = m.defaultTimers
	// Consul needs 5 to 10 seconds for an election by default, which would make most tests much longer.
	a.Set(keys{"performance": keys{"raft_multiplier": 1, "leave_drain_time": "100ms", "rpc_hold_timeout": "25s"}})
	if m.secured != nil {
		m.secured.configure(a)
	}
	return a
}

// start starts agents at the same time.
func (m *cluster) start(agents ...*harness.Agent) {
	m.Helper()
	for _, a := range agents {
		must(m, a.Launch())
	}
	for _, a := range agents {
		must(m, a.Ready())
	}
}

// lictor is the program that replaces Consul, for Agent.Run.
const lictor = ""

// exchange stops agents, and starts a program there with the same configuration and data.
func (m *cluster) exchange(program string, agents ...*harness.Agent) {
	m.Helper()
	for _, a := range agents {
		must(m, a.Signal(syscall.SIGINT))
	}
	for _, a := range agents {
		_, err := a.Wait()
		must(m, err)
		a.Run(program)
	}
	m.start(agents...)
}

// write sends a request until it succeeds, and returns the ID in its answer, if there is one.
func (m *cluster) write(a *harness.Agent, method, path, body string) string {
	m.Helper()
	var made struct{ ID string }
	poll(m, method+" "+path, func() error {
		b, err := a.Do(method, path, []byte(body))
		json.Unmarshal(b, &made) // most answers have none
		return err
	})
	return made.ID
}

// fill stores what programs do not change.
func (m *cluster) fill() {
	m.Helper()
	put := func(path, body string) string { return m.write(m.client, http.MethodPut, path, body) }
	put("/v1/kv/kept/flags?flags=7", "value")
	put("/v1/catalog/register", `{"Node": "outside", "Address": "192.0.2.1", "Service": {"Service": "db", "Port": 5432, "Tags": ["a"]}, "Check": {"Name": "up", "Status": "passing", "ServiceID": "db"}}`)
	put("/v1/kv/kept/lock?acquire="+put("/v1/session/create", `{"Name": "kept", "Node": "outside", "NodeChecks": ["up"]}`), "held")
	put("/v1/agent/service/register", `{"Name": "web", "Port": 80, "Check": {"TTL": "1h", "Status": "passing"}}`)
	put("/v1/agent/check/pass/service:web", "") // without a report, any restart makes the check critical
	put("/v1/agent/service/register", `{"Name": "gone"}`)
	put("/v1/config", `{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}`)
	m.write(m.client, http.MethodPost, "/v1/query", `{"Name": "kept", "Service": {"Service": "db"}}`)
	if m.secured != nil || m.release.Before("1.9") { // later releases need connect.enabled for intentions
		intention := func(method, id, source string) string {
			return m.write(m.client, method, "/v1/connect/intentions"+id, `{"SourceName": "`+source+`", "DestinationName": "db", "Action": "allow"}`)
		}
		intention(http.MethodPut, "/"+intention(http.MethodPost, "", "old"), "web")
		m.write(m.client, http.MethodDelete, "/v1/connect/intentions/"+intention(http.MethodPost, "", "gone"), "")
	}
}

// kept returns what a server says of the objects that nobody changes during a takeover. A server of Consul says the same
// when it is back.
func (m *cluster) kept(s *harness.Agent) map[string]any {
	m.Helper()
	paths := []string{"/v1/kv/kept/?recurse&", "/v1/health/service/db?", "/v1/query?", "/v1/config/service-defaults?", "/v1/connect/intentions?"}
	if m.secured != nil {
		paths = append(paths, "/v1/acl/policies?", "/v1/acl/roles?", "/v1/acl/tokens?", "/v1/connect/ca/roots?")
	}
	all := map[string]any{}
	for _, path := range paths {
		poll(m, path, func() error {
			var answer any
			err := s.GetJSON(path+"stale", &answer)
			if list, ok := answer.([]any); ok { // Consul lists tokens in any order
				slices.SortFunc(list, func(a, b any) int { return slices.Compare([]byte(fmt.Sprint(a)), []byte(fmt.Sprint(b))) })
			}
			all[path] = answer
			return err
		})
	}
	return all
}

// leader returns the server that leads.
func (m *cluster) leader() (lead *harness.Agent) {
	m.Helper()
	poll(m, "a leader", func() error {
		var addr string
		if err := m.client.GetJSON("/v1/status/leader", &addr); err != nil {
			return err
		}
		i := slices.IndexFunc(m.servers, func(s *harness.Agent) bool { return s.Addr(harness.RPCPort) == addr })
		if i < 0 || !m.servers[i].Up() {
			return fmt.Errorf("nobody is at %q", addr)
		}
		lead = m.servers[i]
		return nil
	})
	return lead
}

// object has the fields of keys, sessions, nodes, services and checks that all releases show alike.
type object struct {
	ID, Name, Key, Value, Session, Node, Address, CheckID, Status, ServiceID string
	ServiceTags                                                              []string
	Flags, LockIndex, CreateIndex, ModifyIndex                               uint64
}

// same waits until all servers give the same answers, indexes included. Nobody may write meanwhile.
func (m *cluster) same() {
	m.Helper()
	for _, path := range []string{
		"/v1/kv/?recurse&stale", "/v1/session/list?stale", "/v1/catalog/nodes?stale", "/v1/health/state/any?stale",
		"/v1/catalog/service/consul?stale", "/v1/catalog/service/web?stale", "/v1/catalog/service/exchange?stale",
	} {
		poll(m, "equal answers to "+path, func() error {
			var first []string
			for i, s := range m.servers {
				var objects []object
				if err := s.GetJSON(path, &objects); err != nil {
					return fmt.Errorf("%s: %w", s.Name, err)
				}
				var got []string
				for _, o := range objects {
					if m.release.Before("1.10") && o.Key == "" { // its servers renumber the catalog when they start
						o.CreateIndex, o.ModifyIndex = 0, 0
					}
					got = append(got, fmt.Sprintf("%+v\n", o))
				}
				if slices.Sort(got); i == 0 {
					first = got
				}
				if !slices.Equal(got, first) {
					return fmt.Errorf("%s: %s\n%s: %s", m.servers[0].Name, first, s.Name, got)
				}
			}
			return nil
		})
	}
}

// cleanup reports whether autopilot removes servers that are stopped.
func (m *cluster) cleanup() bool {
	m.Helper()
	var conf struct{ CleanupDeadServers bool }
	poll(m, "autopilot's configuration", func() error { return m.client.GetJSON("/v1/operator/autopilot/configuration", &conf) })
	return conf.CleanupDeadServers
}
