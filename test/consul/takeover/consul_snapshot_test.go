package takeover_test

import (
	"encoding/json"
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

// A cluster of Lictor returns to Consul with a snapshot, under the same node name. Then it is taken over again, and rolls back. With
// a new node ID, Consul cannot update the server in the catalog.
func TestSecondTakeover(t *testing.T) {
	t.Parallel()
	for name, removed := range map[string][]string{"same node ID": {"raft", "serf"}, "new node ID": {"."}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := &cluster{T: t, release: consul.Find(t), agents: harness.New(t, t.TempDir())}
			s := m.add(m.agents.AddServer("s1"))
			s.Set(keys{"bootstrap_expect": 1})
			s.Run(lictor)
			m.start(s)
			poll(t, "the server to be registered", func() error {
				if b, err := s.Get("/v1/catalog/service/consul"); !strings.Contains(string(b), "read_replica") {
					return fmt.Errorf("%s, %v", b, err)
				}
				return nil
			})
			m.write(s, http.MethodPut, "/v1/kv/kept", "value")
			saved, err := s.Get("/v1/snapshot")
			must(t, err)

			_, err = s.Stop(syscall.SIGINT)
			must(t, err)
			for _, dir := range removed {
				must(t, os.RemoveAll(filepath.Join(s.DataDir(), dir)))
			}
			s.Run(m.release.Program)
			m.start(s)
			m.write(s, http.MethodPut, "/v1/snapshot", string(saved))
			if name == "same node ID" {
				m.write(s, http.MethodPut, "/v1/agent/service/register", `{"Name": "web"}`)
				poll(t, "the agent to update the catalog", func() error {
					if b, err := s.Get("/v1/catalog/services"); !strings.Contains(string(b), "web") {
						return fmt.Errorf("%s, %v", b, err)
					}
					return nil
				})
			}

			g := m.guide(s)
			m.exchange(lictor, g.next())
			g.end(0, "you can still roll back")
			m.write(s, http.MethodPut, "/v1/kv/later", "")
			g = m.guide(s, "-back")
			m.exchange(m.release.Program, g.next())
			g.end(0, "All servers run Consul again.")
			if got, err := s.Get("/v1/kv/kept?raw"); string(got) != "value" {
				t.Errorf("the key is %q, %v", got, err)
			}
		})
	}
}

// answerOfConsul returns the result of a snapshot request that changes nothing. A Consul server sometimes resets the connection before its
// answer arrives, also at another Consul server that forwards the request. Only then is the request repeated.
func answerOfConsul(t *testing.T, request func() error) (err error) {
	t.Helper()
	harness.Await(t, "an answer from Consul", func() error {
		if err = request(); strings.Contains(fmt.Sprint(err), syscall.ECONNRESET.Error()) {
			return err
		}
		return nil
	})
	return err
}

// A leader of Consul restores the whole snapshot. The operator is told so, and follows the advice.
func TestAdviceForRestoreByConsul(t *testing.T) {
	t.Parallel()
	m := newCluster(t, true)
	m.exchange(lictor, m.client)
	var token struct{ AccessorID string }
	b, err := m.client.Do(http.MethodPut, "/v1/acl/token", []byte(`{}`))
	must(t, err)
	must(t, json.Unmarshal(b, &token))
	path := "/v1/acl/token/" + token.AccessorID
	snapshot := func(action string) (stderr string, _ error) {
		r, err := m.agents.OK(m.client.Dir, slices.Concat([]string{"snapshot", action}, m.flags(m.client), []string{"before.snap"})...)
		return r.Stderr, err
	}
	must(t, answerOfConsul(t, func() error {
		_, err := snapshot("save")
		return err
	}))
	err = answerOfConsul(t, func() error {
		_, err := m.client.Get("/v1/snapshot/backups")
		return err
	})
	if err == nil || !strings.Contains(err.Error(), "run lictor takeover to its end first") {
		t.Errorf("the list of backups: %v", err)
	}
	begin := func() {
		g := m.guide(m.client, "-servers-first")
		g.next()
		g.interrupt()
	}
	begin()
	m.write(m.client, http.MethodDelete, path, "")

	warning, err := snapshot("restore")
	must(t, err)
	for _, want := range []string{"delete them again", "run lictor takeover again"} {
		if !strings.Contains(warning, want) {
			t.Errorf("the restore does not say %q:\n%s", want, warning)
		}
	}
	if _, err := m.client.Get(path); err != nil || !m.cleanup() {
		t.Fatalf("the warning is not true: the token: %v; autopilot's cleanup: %t", err, m.cleanup())
	}
	m.write(m.client, http.MethodDelete, path, "")
	begin()
	if _, err := m.client.Get(path); err == nil || m.cleanup() {
		t.Errorf("the advice does not help: the token: %v; autopilot's cleanup: %t", err, m.cleanup())
	}
}

// A server has got a setting of Lictor during the takeover. The operator removes it before the rollback.
func TestAdviceForKeysThatConsulRefuses(t *testing.T) {
	t.Parallel()
	m := newCluster(t, false)
	s := m.servers[0]
	s.Flags(fmt.Sprintf("-hcl=backup { path = %q }", t.TempDir()))
	m.exchange(lictor, s)
	poll(t, "the client to see a server of Lictor", func() error {
		members, err := m.client.Get("/v1/agent/members")
		if err == nil && !strings.Contains(string(members), "lictor") {
			err = fmt.Errorf("the members are %s", members)
		}
		return err
	})
	g := m.guide(m.client, "-back")
	g.await("only Lictor knows, such as backup", 1)
	s.Flags()
	m.exchange(m.release.Program, g.next())
	g.end(0, "All servers run Consul again.")
}
