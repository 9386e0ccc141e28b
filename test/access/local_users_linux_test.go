package access

import (
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// Another user of the machine asks the API over plain HTTP for the gossip keys and the join tokens: by loopback, by the machine's own
// address, and by a health check, which the agent runs as its own user. Only root may. Other machines may operate the agent, but get
// no key. TestOneCallerGetsOneAnswer has the routes that operate the agent.
func TestAPIOtherUsersOfTheMachine(t *testing.T) {
	t.Parallel()
	c := harness.NewNetwork(t, t.TempDir())
	a := c.AddServer("s1")
	a.Set(harness.Keys{"client_addr": "127.0.0.1 " + a.IP})
	harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true,
		"limits": harness.Keys{"http_max_conns_per_client": 30}})
	harness.Must(t, a.Start())
	harness.Await(t, "a leader", func() error { _, err := a.Do("PUT", "/v1/kv/x", nil); return err })

	ask := func(client *http.Client, method, url, body string) (int, string) {
		t.Helper()
		req, err := http.NewRequest(method, url, strings.NewReader(body))
		harness.Must(t, err)
		resp, err := client.Do(req)
		harness.Must(t, err)
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		harness.Must(t, err)
		return resp.StatusCode, string(b)
	}
	outsider, root := a.Client(65534), a.Client(0)
	key := `{"Key":"` + harness.OtherGossipKey + `"}`
	for _, host := range []string{"http://127.0.0.1:8500", "http://" + a.Addr(harness.HTTPPort)} {
		for _, row := range []struct{ method, path, body string }{
			{"GET", "/v1/operator/keyring", ""}, {"POST", "/v1/operator/keyring", key}, {"PUT", "/v1/operator/keyring", key}, {"DELETE", "/v1/operator/keyring", key},
			{"PUT", "/v1/authority/join-token", "{}"}, {"GET", "/v1/authority/join-tokens", ""}, {"GET", "/v1/authority/members", ""}, {"DELETE", "/v1/authority/join-token/00", ""},
		} {
			if code, text := ask(outsider, row.method, host+row.path, row.body); code != http.StatusForbidden || !strings.Contains(text, "not user 65534") {
				t.Errorf("%s %s%s as another user: %d %.200s", row.method, host, row.path, code, text)
			}
		}
		if code, text := ask(outsider, "PUT", host+"/v1/kv/mine", "x"); code != http.StatusOK {
			t.Errorf("a write of data as another user: %d %s", code, text)
		}
		if code, text := ask(root, "GET", host+"/v1/operator/keyring", ""); code != http.StatusOK || !strings.Contains(text, harness.GossipKey) {
			t.Errorf("the keyring as root by %s: %d %s", host, code, text)
		}
	}

	check := `{"Name":"spy","HTTP":"http://127.0.0.1:8500/v1/operator/keyring","Interval":"1s","Header":{"X-Lictor-Health-Check":[]}}`
	if code, text := ask(outsider, "PUT", "http://127.0.0.1:8500/v1/agent/check/register", check); code != http.StatusOK {
		t.Fatalf("the check is not registered: %d %s", code, text)
	}
	harness.Await(t, "the check to run", func() error {
		var checks map[string]struct{ Output string }
		_, text := ask(outsider, "GET", "http://127.0.0.1:8500/v1/agent/checks", "")
		if err := json.Unmarshal([]byte(text), &checks); err != nil {
			return err
		}
		out := checks["spy"].Output
		if strings.Contains(out, harness.GossipKey) {
			t.Error("a health check has read the gossip key")
		}
		if out == "" {
			return errors.New("it has no output yet")
		}
		return nil
	})

	// Silent connections of another user fill the limit of 127.0.0.1. Root gets in.
	dial := outsider.Transport.(*http.Transport).DialContext
	var last net.Conn
	for range 40 {
		var err error
		last, err = dial(t.Context(), "tcp", "127.0.0.1:8500")
		harness.Must(t, err)
		defer last.Close()
	}
	harness.Must(t, last.SetReadDeadline(time.Now().Add(harness.Patience)))
	if answer, err := io.ReadAll(last); !strings.HasPrefix(string(answer), "HTTP/1.1 429 ") {
		t.Errorf("connections over the limit are answered %q, %v", answer, err)
	}
	if code, text := ask(root, "GET", "http://127.0.0.1:8500/v1/status/leader", ""); code != http.StatusOK {
		t.Errorf("root is locked out: %d %s", code, text)
	}

	elsewhere := http.DefaultClient // on the other side of the network
	for _, row := range [][2]string{{"GET", "/v1/operator/keyring"}, {"PUT", "/v1/authority/join-token"}, {"DELETE", "/v1/authority/join-token/00"}} {
		if code, text := ask(elsewhere, row[0], "http://"+a.Addr(harness.HTTPPort)+row[1], ""); code != http.StatusForbidden || !strings.Contains(text, "Use HTTPS") {
			t.Errorf("%s from another machine: %d %s", row, code, text)
		}
	}
	if code, text := ask(elsewhere, "PUT", "http://"+a.Addr(harness.HTTPPort)+"/v1/agent/reload", ""); code != http.StatusOK {
		t.Errorf("a reload from another machine: %d %s", code, text)
	}
}
