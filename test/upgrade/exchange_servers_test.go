package upgrade

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// test/consul/takeover exchanges servers of the real Consul, of any release. This test has what came after 1.7, for machines that have
// no later one: a log in the folder wal, and leaders that give the leadership away when they are asked to. Stand-ins with the data of
// Consul 1.21.4 take its part: this program, built so that it announces a build tag of Consul.
func TestExchange(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	m := newMixed(t, buildStandIn(t)).start()
	programs := load.Start(t, m.client)
	out := &harness.Log{}
	cmd := exec.Command(filepath.Join(m.cluster.BinDir(), "lictor"), "takeover", "-http-addr="+m.client.Addr(harness.HTTPPort))
	cmd.Stdout, cmd.Stderr = out, out
	harness.Must(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill() })
	for i := range m.servers {
		var named [][]string
		harness.Await(t, "the next server", func() error {
			if named = nextServer.FindAllStringSubmatch(out.String(), -1); len(named) <= i {
				return fmt.Errorf("takeover says: %s", out)
			}
			return nil
		})
		s, err := m.cluster.Agent(named[i][1])
		harness.Must(t, err)
		switch i {
		case 1:
			first, err := m.cluster.Agent(named[0][1])
			harness.Must(t, err)
			m.givesWay(first)
		case 2:
			if m.leader() == s {
				t.Errorf("%s is the last one to be stopped, and still leads", s.Name)
			}
		}
		m.exchange(s, false)
	}
	if err := cmd.Wait(); err != nil || strings.Count(out.String(), "has the same state") != len(m.servers) {
		t.Fatalf("takeover ended with %v, want success and the same state on each server:\n%s", err, out)
	}
	programs.Stop()
	for _, s := range m.servers {
		m.exchange(s, true)
	}
	for _, s := range m.servers {
		harness.Await(t, "the data of "+s.Name, func() error { _, err := s.Get("/v1/kv/?keys"); return err })
		expectKeys(t, s, m.dir)
	}
	for _, s := range m.servers {
		_, err := s.Stop(syscall.SIGINT)
		harness.Must(t, err)
		for file, content := range raftFiles(t, filepath.Join(m.dir, s.Name)) {
			if strings.Contains(content, "lictor/") { // so begin the keys of all data that only this program has
				t.Errorf("%s: there is data in %s that Consul does not know", s.Name, file)
			}
		}
	}
}

var nextServer = regexp.MustCompile(`(?s)Next: (\S+) \(.*?Waiting until it is back`)

// buildStandIn builds the program that takes the part of Consul. It takes every server for one of its own kind, so it
// never gives the leadership away.
func buildStandIn(t *testing.T) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "consul")
	args := []string{"build", "-o", program, "-ldflags", "-s -w -X lictor/version.tagMark= -X lictor/version.Version=0a1b2c3d -X lictor/version.Prerelease="}
	if harness.Race {
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "lictor")...).CombinedOutput(); err != nil {
		t.Fatalf("build a stand-in for Consul: %v\n%s", err, out)
	}
	return program
}

// mixed is a cluster whose servers are exchanged.
type mixed struct {
	*testing.T
	cluster *harness.Cluster
	standIn string // the program that takes the part of Consul
	dir     string // has the data of each server, in a folder with its name
	servers []*harness.Agent
	client  *harness.Agent
}

// newMixed makes three stand-ins with the data of a cluster of Consul, and a client agent. They do not run yet.
func newMixed(t *testing.T, standIn string) *mixed {
	t.Helper()
	c := harness.NewChecked(t)
	m := &mixed{T: t, cluster: c, standIn: standIn, dir: taken(t, "three")}
	for _, name := range []string{"t1", "t2", "t3"} {
		harness.Must(t, os.RemoveAll(filepath.Join(m.dir, name, "serf"))) // it has addresses that may be another cluster's
		s := takeOver(c, name, filepath.Join(m.dir, name), 3)
		s.Set(harness.Keys{"raft_snapshot_threshold": 100, "raft_snapshot_interval": "1s", "raft_trailing_logs": 50,
			"raft_logstore": harness.Keys{"wal": harness.Keys{"segment_size_mb": 1}}})
		m.servers = append(m.servers, s)
	}
	m.client = c.AddClient("c1")
	harness.UseDefaultTimers(c.Agents()...)
	return m
}

// start starts the servers as those of Consul, and the client, and returns m.
func (m *mixed) start() *mixed {
	m.Helper()
	for _, a := range m.cluster.Agents() {
		m.use(a, a.Server)
		harness.Must(m, a.Launch())
	}
	for _, a := range m.cluster.Agents() {
		harness.Must(m, a.Ready())
	}
	m.leader()
	return m
}

// use says which program an agent runs from its next start on.
func (m *mixed) use(a *harness.Agent, consul bool) {
	if consul {
		a.Wrap("sh", "-c", `shift; exec "$0" "$@"`, m.standIn)
	} else {
		a.Wrap()
	}
}

// exchange stops a server, and starts the other program with the same configuration and data.
func (m *mixed) exchange(s *harness.Agent, consul bool) {
	m.Helper()
	_, err := s.Stop(syscall.SIGINT)
	harness.Must(m, err)
	m.use(s, consul)
	seenByConsul(m.T, filepath.Join(m.dir, s.Name))
	harness.Must(m, s.Start())
}

// seenByConsul writes the file that Consul writes at each start.
func seenByConsul(t *testing.T, dir string) {
	t.Helper()
	seen := fmt.Appendf(nil, `{"last_seen_unix":%d}`, time.Now().Unix())
	harness.Must(t, os.WriteFile(filepath.Join(dir, "server_metadata.json"), seen, 0o600))
}

// leader returns the server that leads.
func (m *mixed) leader() (lead *harness.Agent) {
	m.Helper()
	harness.Await(m, "a leader", func() error {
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

// givesWay makes a server of this program win an election. It gives the leadership to a server of Consul.
func (m *mixed) givesWay(s *harness.Agent) {
	m.Helper()
	b, err := os.ReadFile(filepath.Join(m.dir, s.Name, "node-id"))
	harness.Must(m, err)
	mark := s.Log().Mark()
	_, err = m.client.Do(http.MethodPost, "/v1/operator/raft/transfer-leader?id="+strings.TrimSpace(string(b)), nil)
	harness.Must(m, err)
	harness.WantLog(m, s, mark, "transferred leadership to a server that runs another program")
	harness.Await(m, "a leader of Consul", func() error {
		if m.leader() == s {
			return errors.New(s.Name + " leads")
		}
		return nil
	})
}
