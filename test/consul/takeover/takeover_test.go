package takeover_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

// An operator does what lictor takeover says, and then what lictor takeover -back says. Programs use a client all the while. With
// default timers, they lose nothing, and Consul finds everything as it has left it.
func TestThereAndBack(t *testing.T) {
	t.Parallel()
	for name, secure := range map[string]bool{"plain": false, "secured": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			thereAndBack(startCluster(&cluster{T: t, defaultTimers: true}, secure))
		})
	}
}

var renumbered = []consul.Reason{{
	Where: `/v1/health/service/db.*(Create|Modify)Index`, Before: "1.10",
	Why: "Consul gives the catalog new indexes when it starts from a snapshot",
}}

func thereAndBack(m *cluster) {
	before := m.kept(m.leader())
	g := m.guide(m.client)
	g.await("Replace the clients first.*2 to go: c1 and c2", 1)
	if !m.cleanup() {
		m.Error("autopilot's cleanup is off while the clients are replaced, which can take weeks")
	}
	m.exchange(lictor, m.clients...)
	m.write(m.client, http.MethodPut, "/v1/agent/service/deregister/gone", "")
	m.enforces(m.client)
	p := startPrograms(m)
	m.exchangeServers(g, p, lictor)
	g.end(0, "Take as long as you like") // nobody has answered the question
	if got := m.lictors(); m.cleanup() || !slices.Equal(got, []string{"s1", "s2", "s3"}) {
		m.Errorf("cleanup is %t, and these servers run Lictor with the same state: %q", m.cleanup(), got)
	}

	// The servers know that the way back is open also if none has ever seen one of Consul. A new client of Consul gets in.
	p.withoutServers(func() {
		m.exchange(lictor, m.servers...)
		m.write(m.client, http.MethodPut, "/v1/kv/restarted", "")
	})
	newcomer := m.add(m.agents.AddClient("c3"))
	m.start(newcomer)
	m.write(newcomer, http.MethodPut, "/v1/kv/newcomer", "to Lictor")
	if _, err := m.run(m.client, "operator", "area", "create", "-peer-datacenter=elsewhere"); err == nil || !strings.Contains(err.Error(), "lictor takeover") {
		m.Errorf("a network area while the way back is open: %v", err)
	}

	g = m.guide(m.client, "-back")
	m.exchangeServers(g, p, m.release.Program)
	g.end(0, "2 to go: c1 and c2")
	p.stop()
	m.exchange(m.release.Program, m.clients...)
	m.write(newcomer, http.MethodPut, "/v1/kv/newcomer", "to Consul")
	m.write(m.client, http.MethodPut, "/v1/kv/back", "")
	m.same()
	p.check()
	var services map[string]any
	must(m, m.client.GetJSON("/v1/agent/services", &services))
	if got := slices.Sorted(maps.Keys(services)); !m.cleanup() || !slices.Equal(got, []string{"exchange", "web"}) {
		m.Errorf("cleanup is %t, and %s has these services: %q", m.cleanup(), m.client.Name, got)
	}
	judge := consul.NewJudge(m, m.release, renumbered)
	for _, s := range m.servers {
		judge.Check("what "+s.Name+" has kept", before, m.kept(s))
		m.hasNothingOfLictor(s)
	}
}

// exchangeServers starts a program on each server that the command names.
func (m *cluster) exchangeServers(g *guided, p *programs, program string) {
	m.Helper()
	var begun time.Time
	for i := range m.servers {
		s := g.next()
		if i == 0 {
			begun = time.Now()
		}
		p.await(rand.IntN(10))
		p.stops.Store(program == lictor && m.leader() == s)
		m.exchange(program, s)
		m.enforces(s)
		p.pause(m.same)
		p.stops.Store(false)
	}
	g.await("All servers run", 1)
	m.Logf("the servers were exchanged in %s; until now, %s", time.Since(begun).Round(time.Second), p)
}

// hasNothingOfLictor looks for the keys of the data that only this program has.
func (m *cluster) hasNothingOfLictor(s *harness.Agent) {
	m.Helper()
	must(m, filepath.WalkDir(filepath.Join(s.DataDir(), "raft"), func(path string, d fs.DirEntry, _ error) error {
		if b, _ := os.ReadFile(path); bytes.Contains(b, []byte("lictor/")) { // the server may just have deleted the file
			m.Errorf("there is data in %s that Consul does not know", path)
		}
		return nil
	}))
}

// The command can be interrupted, and goes on from where the cluster is. A server crashes, and no acknowledged write is lost.
func TestInterruptions(t *testing.T) {
	t.Parallel()
	m := newCluster(t, false)
	g := m.guide(m.client)
	g.await("Replace the clients first", 1)
	m.exchange(lictor, m.client)
	g.await(`(?m)^1 to go: c2`, 1)
	g.interrupt()

	// A client of Lictor saves and restores snapshots of Consul's servers.
	m.write(m.client, http.MethodPut, "/v1/kv/restored", "saved")
	saved, err := m.client.Get("/v1/snapshot")
	must(t, err)
	m.write(m.client, http.MethodPut, "/v1/kv/restored", "later")
	m.write(m.client, http.MethodPut, "/v1/snapshot", string(saved))
	if got, err := m.client.Get("/v1/kv/restored?raw"); string(got) != "saved" {
		t.Errorf("after the restore, the key is %q, %v", got, err)
	}

	g = m.guide(m.client, "-servers-first")
	first := g.next()
	g.interrupt()
	g.await(`(?s)Interrupted.*set-config -cleanup-dead-servers=true`, 1)
	if m.cleanup() {
		t.Error("autopilot would remove a server that is stopped")
	}
	p := startPrograms(m)
	p.await(rand.IntN(40))
	p.stops.Store(true) // the client has just started, and may not know the leader yet
	m.exchange(lictor, first)
	p.pause(func() { p.stops.Store(false) })
	g = m.guide(m.client)
	second := g.next()
	g.interrupt()
	if got := m.lictors(); second == first || !slices.Equal(got, []string{first.Name}) {
		t.Errorf("%s runs Lictor, but according to the command these do: %q, and %s is next", first.Name, got, second.Name)
	}

	if _, err := m.run(first, "operator", "area", "create", "-peer-datacenter=elsewhere"); err == nil || !strings.Contains(err.Error(), "lictor takeover") {
		t.Errorf("a network area at a follower of Consul: %v", err)
	}

	p.crashed.Store(true)
	lead := m.leader()
	lead.Kill()
	m.start(lead)
	g = m.guide(m.client, "-back")
	if back := g.next(); back != first {
		t.Errorf("%s has to go back, and not %s", first.Name, back.Name)
	}
	first.Kill()
	first.Run(m.release.Program)
	m.start(first)
	g.end(0, "All servers run Consul again")
	p.stop()
	m.same()
	p.check()
}

// The operator asks a client of Consul, which cannot end the takeover. At the end, the cluster still has Consul's CA, with its key in
// a file on each server, until the operator follows the advice of lictor health.
func TestStay(t *testing.T) {
	t.Parallel()
	m := newCluster(t, true)
	old, err := m.roots(m.leader())
	must(t, err)
	g := m.guide(m.client, "-servers-first", "-yes")
	for range m.servers {
		m.exchange(lictor, g.next())
	}
	host := g.await(`takeover -http-addr=http://(\S+):`+harness.HTTPPort, 1)[1]
	g.end(2, "cannot finish the takeover")
	i := slices.IndexFunc(m.servers, func(s *harness.Agent) bool { return s.IP == host })
	if i < 0 {
		t.Fatalf("no server is at %s", host)
	}
	s := m.servers[i]
	m.guide(s, "-yes").end(0, "The takeover is finished")
	if !m.cleanup() {
		t.Error("autopilot's cleanup is off after the end")
	}
	poll(t, "the second built-in policy", func() error { _, err := s.Get("/v1/acl/policy/00000000-0000-0000-0000-000000000002"); return err })

	m.exchange(lictor, m.clients...)
	poll(t, "the advice to replace the CA", func() error {
		if out, err := m.run(s, "health"); err != nil || !strings.Contains(out, "authority rotate") {
			return fmt.Errorf("%s%w", out, err)
		}
		return nil
	})
	m.exchange(lictor, m.servers...)
	m.write(m.client, http.MethodPut, "/v1/kv/restarted", "")
	m.same()
	for _, s := range m.servers {
		if _, err := os.Stat(filepath.Join(s.DataDir(), "raft", "raft.db")); !os.IsNotExist(err) {
			t.Errorf("%s still has raft.db after a restart: %v", s.Name, err)
		}
		m.enforces(s)
		roots, err := m.roots(s)
		must(t, err)
		if b, err := s.Get("/v1/connect/ca/configuration?stale"); err == nil || !slices.Equal(roots, old) {
			t.Errorf("%s has Consul's records of the CA, or another CA: %s", s.Name, b)
		}
		if key, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "ca-key.pem")); !strings.Contains(string(key), strings.TrimSpace(old[0])) {
			t.Errorf("%s lacks the key of the CA: %v", s.Name, err)
		}
	}
	_, err = m.run(s, "authority", "rotate")
	must(t, err)
	poll(t, "the old CA to go", func() error { _, err := m.run(s, "authority", "rotate", "-finish"); return err })
	poll(t, s.Name+" to apply that", func() error {
		if roots, err := m.roots(s); err != nil || slices.Contains(roots, old[0]) {
			return fmt.Errorf("%d CAs, %w", len(roots), err)
		}
		return nil
	})
	_, err = m.run(s, "secure", "-yes")
	must(t, err)
}
