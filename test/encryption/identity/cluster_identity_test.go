package identity

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// quickServer has the settings of a server that elects, and finds failures, without long waits.
var quickServer = harness.Keys{
	"performance": harness.Keys{"raft_multiplier": 1, "leave_drain_time": "100ms"},
	"autopilot":   harness.Keys{"server_stabilization_time": "100ms"},
}

// clusterWithAKey starts servers and a client, and stores the key "a".
func clusterWithAKey(t *testing.T, n int) (servers []*harness.Agent, client *harness.Agent) {
	c := harness.New(t, t.TempDir())
	for i := range n {
		s := c.AddServer(fmt.Sprint("s", i+1))
		s.Set(quickServer)
		harness.Configure(t, s, harness.Keys{"bootstrap_expect": n})
		servers = append(servers, s)
	}
	client = c.AddClient("client")
	harness.Must(t, c.StartAll())
	harness.Await(t, "a write", func() error { _, err := client.Do("PUT", "/v1/kv/a", []byte("kept")); return err })
	for _, s := range servers {
		hasKeyA(t, s, "kept")
	}
	harness.Await(t, "the client to note its cluster", func() error {
		b, err := os.ReadFile(filepath.Join(client.DataDir(), "serf", "cluster.json"))
		if got := strings.Count(string(b), `"Name"`); err == nil && got != n {
			err = fmt.Errorf("it has %d servers", got)
		}
		return err
	})
	return servers, client
}

// hasKeyA waits until the state that an agent reads from has a value for the key "a".
func hasKeyA(t *testing.T, a *harness.Agent, want string) {
	t.Helper()
	harness.Await(t, a.Name+" to have the key", func() error {
		b, err := a.Get("/v1/kv/a?raw&stale")
		if err == nil && string(b) != want {
			err = fmt.Errorf("it is %q", b)
		}
		return err
	})
}

// reinstall kills a server, empties its data_dir, and gives it bootstrap = true. It returns the end of its log.
func reinstall(t *testing.T, s *harness.Agent, sameID bool) (mark int) {
	s.Kill()
	conf := harness.Keys{"bootstrap": true}
	if sameID {
		id, err := os.ReadFile(filepath.Join(s.DataDir(), "node-id"))
		harness.Must(t, err)
		conf["node_id"] = strings.TrimSpace(string(id))
	}
	harness.Must(t, os.RemoveAll(s.DataDir()))
	harness.Configure(t, s, conf)
	return s.Log().Mark()
}

// startCutOff starts a server that cannot reach the others, and waits until it has founded a cluster. It calls before, and then joins.
func startCutOff(t *testing.T, s *harness.Agent, others []*harness.Agent, before func()) {
	for _, a := range others {
		harness.Must(t, a.Signal(syscall.SIGSTOP))
	}
	s.Alone = true
	harness.Must(t, s.Start())
	harness.AwaitIdentity(t, s)
	before()
	for _, a := range others {
		harness.Must(t, a.Signal(syscall.SIGCONT))
	}
	s.CLI(s.Dir, "join", others[0].IP) // it may be starting again already, if the others have found it
}

// A server that has lost its data and has bootstrap = true joins its old cluster. If it cannot know of that, its cluster stays apart.
func TestReinstalledServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, sameID := range []bool{false, true} {
		t.Run(fmt.Sprint("it asks, same ID ", sameID), func(t *testing.T) {
			t.Parallel()
			servers, client := clusterWithAKey(t, 3)
			mark := reinstall(t, servers[0], sameID)
			harness.Must(t, servers[0].Start())
			hasKeyA(t, servers[0], "kept")
			hasKeyA(t, client, "kept")
			if log := servers[0].Log().Since(mark); strings.Contains(log, "bootstrapping the cluster:") || strings.Contains(log, "a second, empty cluster") {
				t.Errorf("it has founded a cluster:\n%s", log)
			}
		})
		t.Run(fmt.Sprint("it gives up an empty cluster, same ID ", sameID), func(t *testing.T) {
			t.Parallel()
			servers, client := clusterWithAKey(t, 3)
			mark := reinstall(t, servers[0], sameID)
			startCutOff(t, servers[0], []*harness.Agent{servers[1], servers[2], client}, func() {})
			hasKeyA(t, servers[0], "kept")
			harness.WantLog(t, servers[0], mark, "bootstrapped a second, empty cluster")
		})
	}
	t.Run("a cluster with data stays apart", func(t *testing.T) {
		t.Parallel()
		servers, client := clusterWithAKey(t, 3)
		second := servers[0]
		reinstall(t, second, true)
		startCutOff(t, second, []*harness.Agent{servers[1], servers[2], client}, func() {
			_, err := second.Do("PUT", "/v1/kv/a", []byte("second"))
			harness.Must(t, err)
		})
		harness.AwaitOutput(t, client, 2, "There are two clusters: s1 is not", "health")
		harness.AwaitOutput(t, second, 2, "There are two clusters: s2 and s3 are not", "health")
		// The client may register its node there before gossip tells it of the change. Only a leader adds the check serfHealth.
		harness.Await(t, "the second cluster to have only its own member", func() error {
			checks, err := second.Get("/v1/health/state/any")
			if err == nil && strings.Count(string(checks), `"serfHealth"`) != 1 {
				err = fmt.Errorf("its checks are %s", checks)
			}
			return err
		})
		hasKeyA(t, second, "second")

		client.Kill()
		servers[1].Kill()
		servers[2].Kill()
		mark := client.Log().Mark()
		harness.Must(t, client.Start())
		harness.WantLog(t, client, mark, "servers of another cluster, which this agent does not use.*servers=s1")
		harness.AwaitOutput(t, client, 1, "The running servers belong to a different cluster than this agent", "health")
		harness.Must(t, servers[1].Start())
		harness.Must(t, servers[2].Start())
		hasKeyA(t, client, "kept")
	})
	t.Run("clients follow a restore", func(t *testing.T) {
		t.Parallel()
		servers, client := clusterWithAKey(t, 3)
		file := filepath.Join(t.TempDir(), "backup.snap")
		harness.AwaitOutput(t, client, 0, "Saved", "snapshot", "save", file)
		servers[1].Kill()
		servers[2].Kill()
		reinstall(t, servers[0], false)
		startCutOff(t, servers[0], []*harness.Agent{client}, func() {
			harness.AwaitOutput(t, servers[0], 0, "Restored", "snapshot", "restore", file)
		})
		hasKeyA(t, client, "kept")
	})
}

// The only server is set up again. Nothing is left of its cluster, so the client goes to the new one.
func TestClientFollowsTheOnlyServer(t *testing.T) {
	t.Parallel()
	servers, client := clusterWithAKey(t, 1)
	reinstall(t, servers[0], false)
	harness.Must(t, servers[0].Start("-retry-join="+client.IP))
	harness.Await(t, "a write", func() error { _, err := client.Do("PUT", "/v1/kv/a", []byte("new")); return err })
	hasKeyA(t, servers[0], "new")
}

// A server makes no new CA while a server runs at an address of retry_join.
func TestAuthorityAsksBeforeItFounds(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	first, second := c.AddServer("first"), c.AddServer("second")
	harness.Must(t, first.Start("-authority", "-bootstrap-expect=1"))
	harness.AwaitLeader(t, first)
	harness.Must(t, second.Launch("-authority", "-bootstrap-expect=1"))
	harness.WantLog(t, second, 0, "a server is running at "+first.IP)
	if code, err := second.Wait(); code != 1 || err != nil {
		t.Errorf("exit status %d, %v", code, err)
	}
}
