package access

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

// A server that stops tells the others which tokens it has seen in use. They still know it after all
// servers were stopped.
func TestTokenUseOutlivesServers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const root = "aaaaaaaa-0000-4000-8000-000000000001"
	c := harness.NewChecked(t)
	var servers []*harness.Agent
	for _, name := range []string{"s1", "s2", "s3"} {
		s := c.AddServer(name)
		s.Set(map[string]any{"bootstrap_expect": 3, "acl": map[string]any{
			"enabled": true, "default_policy": "deny", "tokens": map[string]any{"initial_management": root, "agent": root},
		}})
		s.Set(harness.SteadyLeader)
		servers = append(servers, s)
	}
	type token struct {
		AccessorID, SecretID string
		LastUsed             time.Time
	}
	ask := func(a *harness.Agent, secret, method, path, body string) (out token, err error) {
		req, err := http.NewRequest(method, "http://"+a.Addr(harness.HTTPPort)+path, strings.NewReader(body))
		if err != nil {
			return out, err
		}
		req.Header.Set("X-Consul-Token", secret)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return out, err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return out, fmt.Errorf("%s %s: %s", method, path, resp.Status)
		}
		return out, json.NewDecoder(resp.Body).Decode(&out)
	}
	launch := func() {
		for _, s := range servers {
			harness.Must(t, s.Launch()) // Start would wait for something that needs a token
		}
		for _, s := range servers {
			harness.Await(t, s.Name+" knows the management token", func() error {
				_, err := ask(s, root, "GET", "/v1/acl/token/self", "")
				return err
			})
		}
	}
	launch()
	for i, s := range servers { // one of them leads
		app, err := ask(servers[0], root, "PUT", "/v1/acl/token", "{}")
		harness.Must(t, err)
		_, err = ask(s, app.SecretID, "GET", "/v1/acl/token/self?stale", "")
		harness.Must(t, err)
		_, err = s.Stop(syscall.SIGTERM)
		harness.Must(t, err)
		harness.Await(t, "the others know that the token was used on "+s.Name, func() error {
			got, err := ask(servers[(i+1)%3], root, "GET", "/v1/acl/token/"+app.AccessorID, "")
			if err == nil && time.Since(got.LastUsed) > time.Minute {
				err = fmt.Errorf("last used: %v", got.LastUsed)
			}
			return err
		})
		harness.Must(t, s.Launch())
		harness.Await(t, s.Name+" is back", func() error {
			_, err := ask(s, root, "GET", "/v1/acl/token/self", "")
			return err
		})
	}
	app, err := ask(servers[0], root, "PUT", "/v1/acl/token", "{}")
	harness.Must(t, err)
	_, err = ask(servers[0], app.SecretID, "GET", "/v1/acl/token/self", "")
	harness.Must(t, err)
	for _, s := range servers {
		_, err := s.Stop(syscall.SIGTERM)
		harness.Must(t, err)
	}
	launch()
	got, err := ask(servers[1], root, "GET", "/v1/acl/token/"+app.AccessorID, "")
	harness.Must(t, err)
	if time.Since(got.LastUsed) > time.Hour {
		t.Errorf("after a restart of all servers, the token was last used %v", got.LastUsed)
	}
}
