package agent

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

// Reloads turn limits.request_limits on and off. Clients of the API learn that they have to wait.
func TestRequestLimits(t *testing.T) {
	t.Parallel()
	n := startNode(t, true)
	// send repeats a request until the answer is what it should be. The agent itself sends requests, too.
	send := func(method, path string, status int, text string) {
		t.Helper()
		expect.Eventually(t, fmt.Sprintf("%s %s answers %d %s", method, path, status, text), func() bool {
			req, err := http.NewRequest(method, "http://"+n.ip+":8500"+path, strings.NewReader("b"))
			if err != nil {
				t.Fatal(err)
			}
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			return err == nil && resp.StatusCode == status && strings.Contains(string(body), text)
		})
	}
	limits := func(mode string) keys {
		return keys{"limits": keys{"request_limits": keys{"mode": mode, "read_rate": 1e-4, "write_rate": 1e-4}}}
	}
	send(http.MethodPut, "/v1/kv/a", 200, "true") // there is a leader
	has(t, n.reloads(limits("enforcing")).Changed, "limits.request_limits.mode")
	send(http.MethodGet, "/v1/kv/a", 429, "rate limit exceeded, try again later")
	send(http.MethodPut, "/v1/kv/a", 503, "rate limit exceeded for operation that can only be performed by the leader, try again later")
	send(http.MethodGet, "/v1/status/leader", 200, n.ip)
	n.reloads(limits("permissive"))
	send(http.MethodGet, "/v1/kv/a", 200, "")
	send(http.MethodPut, "/v1/kv/a", 200, "true")
}
