package takeover_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// The only server is on a new machine. The operator goes back through a snapshot, as lictor takeover -back says.
func TestAdviceForTheOnlyServerThatStartedEmpty(t *testing.T) {
	t.Parallel()
	m := movedToNewMachines(t, "n1")
	s := m.servers[0]
	g := m.guide(m.client, "-back")
	g.end(2, "consul snapshot restore back.snap")
	if out := g.out.String(); !strings.Contains(out, "Lictor started n1 with an empty data_dir") || strings.Contains(out, "Next:") || !m.cleanup() {
		t.Fatalf("autopilot's cleanup is %t, and takeover says: %s", m.cleanup(), out)
	}

	_, err := m.agents.OK(s.Dir, slices.Concat([]string{"snapshot", "save"}, m.flags(s), []string{"back.snap"})...)
	must(t, err)
	saved, err := os.ReadFile(filepath.Join(s.Dir, "back.snap"))
	must(t, err)
	_, err = s.Stop(syscall.SIGQUIT)
	must(t, err)
	s.Set(keys{"bootstrap_expect": 1})
	m.startConsulWithoutLog(s)
	m.write(s, http.MethodPut, "/v1/snapshot", string(saved))
	m.isBackWithAllWrites()
}

// All servers are on new machines. Each one leaves, and Consul gets the data from the others.
func TestAdviceForServersThatStartedEmpty(t *testing.T) {
	t.Parallel()
	m := movedToNewMachines(t, "n1", "n2")
	for i, names := range []string{"n1 and n2", "n2"} {
		s := m.servers[i]
		g := m.guide(m.client, "-back")
		g.end(2, "Lictor started "+names+" with an empty data_dir")
		g.await("lictor leave", 1)
		_, err := m.agents.OK(s.Dir, "leave", "-rpc-addr="+s.Addr(harness.LocalPort), "-token="+rootToken)
		must(t, err)
		_, err = s.Wait()
		must(t, err)
		m.startConsulWithoutLog(s)
		m.awaitVoters(len(m.servers))
	}
	m.isBackWithAllWrites()
}

// movedToNewMachines returns a cluster whose only server of Consul has left, after Lictor servers with these names have joined.
func movedToNewMachines(t *testing.T, names ...string) *cluster {
	m := &cluster{T: t, release: consul.Find(t), agents: harness.New(t, t.TempDir())}
	m.secured = newSecured(m)
	addServer := func(name, program string, expect int) *harness.Agent {
		s := m.add(m.agents.AddServer(name))
		s.Set(keys{"bootstrap_expect": expect, "autopilot": keys{"cleanup_dead_servers": true, "server_stabilization_time": "1s"}})
		s.Run(program)
		m.start(s)
		return s
	}
	old := addServer("old", m.release.Program, 1)
	m.servers = []*harness.Agent{old}
	m.secured.makeTokens()
	m.client = m.add(m.agents.AddClient("c1"))
	m.client.Run(lictor)
	m.start(m.client)
	m.write(m.client, http.MethodPut, "/v1/kv/kept/flags", "by Consul")

	m.servers = nil
	for _, name := range names {
		m.servers = append(m.servers, addServer(name, lictor, 0))
	}
	m.awaitVoters(len(names) + 1)
	m.write(old, http.MethodPut, "/v1/agent/leave", "")
	old.Kill()
	m.awaitVoters(len(names))
	m.write(m.client, http.MethodPut, "/v1/kv/later", "by Lictor")
	return m
}

// awaitVoters waits until the cluster has n servers, all of which vote.
func (m *cluster) awaitVoters(n int) {
	m.Helper()
	poll(m, fmt.Sprint(n, " voters"), func() error {
		type server struct{ Voter bool }
		var raft struct{ Servers []server }
		err := m.client.GetJSON("/v1/operator/raft/configuration", &raft)
		if err == nil && (len(raft.Servers) != n || slices.Contains(raft.Servers, server{Voter: false})) {
			err = fmt.Errorf("the servers are %+v", raft.Servers)
		}
		return err
	})
}

func (m *cluster) startConsulWithoutLog(s *harness.Agent) {
	m.Helper()
	must(m, os.Rename(filepath.Join(s.DataDir(), "raft"), filepath.Join(s.Dir, "raft")))
	s.Run(m.release.Program)
	m.start(s)
}

// isBackWithAllWrites ends the rollback of a cluster from movedToNewMachines, and checks its keys and tokens through the client.
func (m *cluster) isBackWithAllWrites() {
	m.Helper()
	m.write(m.client, http.MethodPut, "/v1/kv/back", "")
	m.guide(m.client, "-back").end(0, "All servers run Consul again")
	m.replaceClient(m.client, m.release.Program)
	m.enforces(m.client)
	for key, want := range map[string]string{"kept/flags": "by Consul", "later": "by Lictor"} {
		if got, err := m.client.Get("/v1/kv/" + key + "?raw"); string(got) != want {
			m.Errorf("%s is %q, %v; want %q", key, got, err, want)
		}
	}
}
