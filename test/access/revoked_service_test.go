package access

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"syscall"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

type issuedToken struct{ AccessorID, SecretID string }

func issueToken(t *testing.T, s *harness.Agent, body string) (token issuedToken) {
	t.Helper()
	out, err := s.Do(http.MethodPut, "/v1/acl/token", []byte(body))
	harness.Must(t, err)
	harness.Must(t, json.Unmarshal(out, &token))
	return token
}

func deleteToken(t *testing.T, s *harness.Agent, token issuedToken) {
	t.Helper()
	_, err := s.Do(http.MethodDelete, "/v1/acl/token/"+token.AccessorID, nil)
	harness.Must(t, err)
}

// putWhenAccepted sends a PUT request until the agent accepts it, because a new token takes a moment to reach all servers.
func putWhenAccepted(t *testing.T, a *harness.Agent, path, body string) {
	t.Helper()
	harness.Await(t, a.Name+" to accept "+path, func() error { _, err := a.Do(http.MethodPut, path, []byte(body)); return err })
}

// awaitWebChecks waits until the catalog has this many checks of the service web, all with the same status.
func awaitWebChecks(t *testing.T, s *harness.Agent, count int, status string) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("%d %s checks", count, status), func() error {
		var checks []wire.HealthCheck
		if err := s.GetJSON("/v1/health/checks/web", &checks); err != nil {
			return err
		}
		for _, c := range checks {
			if c.Status != status {
				return fmt.Errorf("%s on %s is %s", c.CheckID, c.Node, c.Status)
			}
		}
		if len(checks) != count {
			return fmt.Errorf("there are %d", len(checks))
		}
		return nil
	})
}

const webIdentity = `{"ServiceIdentities": [{"ServiceName": "web"}]}`

// The token of a service is deleted. The catalog follows its checks, wherever the agent has the permission for its node from.
func TestServiceOutlivesItsToken(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	_, s1, s2, addClient := startMembers(t)
	withAgentToken, withDefaultToken := addClient("with-agent-token"), addClient("with-default-token")
	agents := []*harness.Agent{s1, s2, addClient("member"), withAgentToken, withDefaultToken}
	web := issueToken(t, s1, webIdentity)
	node := issueToken(t, s1, `{"NodeIdentities": [{"NodeName": "with-agent-token", "Datacenter": "dc1"}]}`)
	putWhenAccepted(t, withAgentToken, "/v1/agent/token/agent", fmt.Sprintf(`{"Token": %q}`, node.SecretID))
	putWhenAccepted(t, withDefaultToken, "/v1/agent/token/default", fmt.Sprintf(`{"Token": %q}`, web.SecretID))

	var isDown atomic.Bool
	program := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if isDown.Load() {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer program.Close()
	for _, a := range agents {
		putWhenAccepted(t, a, "/v1/agent/service/register?token="+web.SecretID,
			fmt.Sprintf(`{"Name": "web", "Checks": [{"CheckID": "ttl", "TTL": "1h"}, {"HTTP": %q, "Interval": "1s"}]}`, program.URL))
	}
	become := func(status string) {
		t.Helper()
		isDown.Store(status == wire.HealthCritical)
		for _, a := range agents {
			putWhenAccepted(t, a, "/v1/agent/check/update/ttl", fmt.Sprintf(`{"Status": %q}`, status))
		}
		awaitWebChecks(t, s1, 2*len(agents), status)
	}
	become(wire.HealthPassing)
	deleteToken(t, s1, web)
	become(wire.HealthCritical)
	harness.WantLog(t, withAgentToken, 0, "ACLs refuse the token of a check")
	for _, a := range agents[2:] {
		a.Kill()
		harness.Must(t, a.Return())
	}
	become(wire.HealthPassing)
	for _, a := range agents {
		putWhenAccepted(t, a, "/v1/agent/service/deregister/web", "")
	}
	awaitWebChecks(t, s1, 0, wire.HealthPassing)
}

// A service in a file gets a second check after its token was deleted, so the ID of the first check changes.
func TestChangedChecksOutliveTheirToken(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	_, s1, _, addClient := startMembers(t)
	client, web := addClient("client"), issueToken(t, s1, webIdentity)
	define := func(checks string) {
		t.Helper()
		file := fmt.Sprintf(`{"service": {"name": "web", "token": %q, "checks": [%s]}}`, web.SecretID, checks)
		harness.Must(t, client.Put(map[string][]byte{"consul.d/web.json": []byte(file)}))
		putWhenAccepted(t, client, "/v1/agent/reload", "")
	}
	const check = `{"ttl": "1h", "status": "passing"}`
	define(check)
	awaitWebChecks(t, s1, 1, wire.HealthPassing)
	deleteToken(t, s1, web)
	define(check + "," + check)
	awaitWebChecks(t, s1, 2, wire.HealthPassing)
	for _, id := range []string{"service:web:1", "service:web:2"} {
		putWhenAccepted(t, client, "/v1/agent/check/fail/"+id, "")
	}
	awaitWebChecks(t, s1, 2, wire.HealthCritical)
}

// An agent that has left registers everything anew. Its service stays in maintenance, although the token of the operator is gone.
func TestMaintenanceOutlivesItsToken(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	_, s1, _, addClient := startMembers(t)
	client, operator := addClient("client"), issueToken(t, s1, webIdentity)
	putWhenAccepted(t, client, "/v1/agent/service/register", `{"Name": "web"}`)
	putWhenAccepted(t, client, "/v1/agent/service/maintenance/web?enable=true&token="+operator.SecretID, "")
	awaitWebChecks(t, s1, 1, wire.HealthCritical)
	deleteToken(t, s1, operator)
	_, err := client.Stop(syscall.SIGINT)
	harness.Must(t, err)
	awaitWebChecks(t, s1, 0, wire.HealthCritical)
	harness.Must(t, client.Start())
	awaitWebChecks(t, s1, 1, wire.HealthCritical)
	putWhenAccepted(t, client, "/v1/agent/service/maintenance/web?enable=false", "")
	awaitWebChecks(t, s1, 0, wire.HealthCritical)
}
