package httpapi

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

// The header of a request may be as large as in Consul. Above that, the answer says what to do.
//
// What we rely on in net/http: its answer with the status 431 is one Write, and ends with the connection.
// Why: the answer does not say which setting to change.
func TestLargeHeader(t *testing.T) {
	t.Parallel()
	_, addr := serve(t, Config{Backend: newFake(t, 1)}, false)
	for size, status := range map[int]int{100 << 10: http.StatusOK, 1000 << 10: http.StatusOK, 1<<20 + 10_000: http.StatusRequestHeaderFieldsTooLarge} {
		resp := do(t, "GET", "http://"+addr+"/v1/agent/members", "", "X-Large", strings.Repeat("x", size))
		body, _ := io.ReadAll(resp.Body)
		if resp.StatusCode != status {
			t.Errorf("%d bytes: %s", size, resp.Status)
		}
		if status != http.StatusOK && !strings.Contains(string(body), "at most 1048576 bytes. To allow more, set http_config.max_header_bytes") {
			t.Errorf("%d bytes: %q", size, body)
		}
	}
}

func TestHeadersOfConsulEnterprise(t *testing.T) {
	_, addr := serve(t, Config{}, false)
	for _, row := range []struct {
		header, value, want string
	}{
		{"X-Consul-Namespace", "default", "[]"},
		{"X-Consul-Namespace", "team", "Invalid header X-Consul-Namespace: Namespaces are a Consul Enterprise feature"},
		{"x-consul-partition", "team", "Invalid header X-Consul-Partition: Partitions are a Consul Enterprise feature"},
	} {
		resp := do(t, "GET", "http://"+addr+"/v1/catalog/nodes", "", row.header, row.value)
		if body, _ := io.ReadAll(resp.Body); strings.TrimSpace(string(body)) != row.want {
			t.Errorf("%s: %s: %q", row.header, row.value, body)
		}
	}
}
