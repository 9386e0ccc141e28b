package takeover_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

const (
	recoveryToken = "5b8e2d47-c1a3-4f90-b6d2-08e7a9c4f135"
	nextGossipKey = "q0tZ3kP8xWm1uJ5cYh7nRb2LsVd9FgA4eKo6TiXwHzM="
)

// Two clients get the same requests, one while it runs Lictor, and one while it runs Consul. Then Consul starts on the files of both,
// and shows the same.
func TestConsulReadsTheFilesOfAClient(t *testing.T) {
	t.Parallel()
	m := newCluster(t, true)
	ours, reference := m.clients[0], m.clients[1]
	target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); r.Method != http.MethodPost || r.Header.Get("X-Probe") != "1" || string(body) != "ping" {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer target.Close()

	for _, c := range m.clients {
		m.write(c, http.MethodPut, "/v1/agent/service/register", `{"Name": "gone"}`) // shows Lictor how this release names its files
		c.Flags("-enable-script-checks", "-hcl=acl { enable_token_persistence = true }")
	}
	m.replaceClient(ours, lictor)
	m.replaceClient(reference, m.release.Program)
	for _, c := range m.clients {
		m.writeEachKindOfFile(c, target.Listener.Addr().String())
	}
	for _, step := range [][2]string{{http.MethodPost, nextGossipKey}, {http.MethodPut, nextGossipKey}, {http.MethodDelete, harness.GossipKey}} {
		m.write(m.servers[0], step[0], "/v1/operator/keyring", `{"Key": "`+step[1]+`"}`)
	}
	idBefore := m.nodeID(ours)

	logBefore := ours.Log().String()
	for _, c := range m.clients {
		m.replaceClient(c, m.release.Program)
	}
	poll(t, "Consul to join a member from Serf's snapshot, with the new gossip key", func() error {
		if log := strings.TrimPrefix(ours.Log().String(), logBefore); !strings.Contains(log, "Re-joined to previously known node") {
			return fmt.Errorf("its log is %s", log)
		}
		return nil
	})
	judge := consul.NewJudge(t, m.release, nil)
	poll(t, "both clients to show the same", func() error {
		if faults := judge.Faults("the client", m.registrations(reference), m.registrations(ours)); len(faults) > 0 {
			return fmt.Errorf("%v", faults)
		}
		return nil
	})
	if id := m.nodeID(ours); id != idBefore {
		t.Errorf("the node ID was %s, and is %s", idBefore, id)
	}
	for path, token := range map[string]string{"/v1/kv/kept/flags": "", "/v1/agent/self": recoveryToken} {
		if answer, err := consul.Ask(ours, consul.Request{Method: http.MethodGet, Path: path, Token: token}); err != nil || answer.Status != http.StatusOK {
			t.Errorf("%s with the token %q: status %d, %v", path, token, answer.Status, err)
		}
	}

	// Consul also finds the files when it has to remove them.
	m.write(ours, http.MethodPut, "/v1/agent/maintenance?enable=false", "")
	m.write(ours, http.MethodPut, "/v1/agent/service/deregister/plain", "")
	m.replaceClient(ours, m.release.Program)
	for path, removed := range map[string]string{"/v1/agent/checks": "_node_maintenance", "/v1/agent/services": "plain"} {
		var all keys
		if err := ours.GetJSON(path, &all); err != nil || all[removed] != nil {
			t.Errorf("%s is back after a restart: %v", removed, err)
		}
	}
}

// replaceClient stops a client as the guides do, so that it stays a member, and starts a program there.
func (m *cluster) replaceClient(c *harness.Agent, program string) {
	m.Helper()
	var self struct {
		Member struct{ Tags map[string]string }
	}
	must(m, c.GetJSON("/v1/agent/self", &self))
	if runsLictor := self.Member.Tags["enc"] != ""; runsLictor {
		_, err := c.Stop(syscall.SIGQUIT)
		must(m, err)
	} else {
		c.Kill()
	}
	c.Run(program)
	m.start(c)
	poll(m, c.Name+" to reach a server", func() error { _, err := c.Get("/v1/kv/kept/flags"); return err })
}

// writeEachKindOfFile sends the requests that a client saves in its data directory. target is the address of an HTTP server.
func (m *cluster) writeEachKindOfFile(c *harness.Agent, target string) {
	m.Helper()
	for _, r := range [][2]string{
		{"service/deregister/gone"},
		{"service/register", `{"Name": "plain"}`},
		{"service/register", `{"Name": "web", "Tags": ["a"], "Address": "192.0.2.7", "Port": 80, "Meta": {"k": "v"}, "EnableTagOverride": true,
			"Weights": {"Passing": 5, "Warning": 2}, "TaggedAddresses": {"wan": {"Address": "192.0.2.8", "Port": 81}}, "Connect": {"Native": true},
			"Check": {"TTL": "1h", "Notes": "n", "DeregisterCriticalServiceAfter": "10h"}}`},
		{"check/register", `{"Name": "http", "ServiceID": "web", "HTTP": "http://` + target + `", "Method": "POST", "Header": {"X-Probe": ["1"]},
			"Body": "ping", "TLSSkipVerify": true, "Interval": "1s", "Timeout": "9s", "SuccessBeforePassing": 1, "FailuresBeforeCritical": 2}`},
		{"check/register", `{"Name": "tcp", "TCP": "` + target + `", "Interval": "1s"}`},
		{"check/register", `{"Name": "script", "Args": ["echo", "a long output"], "Interval": "1s", "OutputMaxSize": 4}`},
		{"check/register", `{"Name": "grpc", "GRPC": "` + target + `/s", "GRPCUseTLS": true, "Interval": "100000h"}`},
		{"check/register", `{"Name": "docker", "DockerContainerID": "c", "Shell": "/bin/sh", "Args": ["true"], "Interval": "100000h"}`},
		{"check/register", `{"Name": "alias", "ServiceID": "plain", "AliasNode": "outside", "AliasService": "db"}`},
		{"check/register", `{"Name": "ttl", "TTL": "1h"}`},
		{"check/pass/service:web?note=fine"},
		{"check/warn/ttl?note=slow"},
		{"service/maintenance/plain?enable=true"},
		{"maintenance?enable=true&reason=new+disk"},
		{"token/agent_master", `{"Token": "` + recoveryToken + `"}`},
		{"token/default", `{"Token": "` + userToken + `"}`},
	} {
		m.write(c, http.MethodPut, "/v1/agent/"+r[0], r[1])
	}
}

// registrations returns the services and checks of a client, without what names the client. It first waits until the checks that
// can pass do so in the catalog, which they reach only with their saved tokens.
func (m *cluster) registrations(c *harness.Agent) keys {
	m.Helper()
	poll(m, "the results of the checks of "+c.Name, func() error {
		var passing []object
		err := c.GetJSON("/v1/health/node/"+c.Name+"?filter=Status==passing", &passing)
		if want := len([]string{"serfHealth", "service:web", "http", "tcp", "script", "alias"}); err == nil && len(passing) != want {
			err = fmt.Errorf("these pass: %+v", passing)
		}
		return err
	})
	var services, checks map[string]keys
	must(m, c.GetJSON("/v1/agent/services", &services))
	must(m, c.GetJSON("/v1/agent/checks", &checks))
	for _, check := range checks {
		delete(check, "Node")
	}
	return keys{"services": services, "checks": checks}
}

func (m *cluster) nodeID(a *harness.Agent) string {
	m.Helper()
	var self struct{ Config struct{ NodeID string } }
	must(m, a.GetJSON("/v1/agent/self", &self))
	return self.Config.NodeID
}
