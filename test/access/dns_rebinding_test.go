package access

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// An outsider's web page whose name leads to the agent gets no answer (DNS rebinding),
// and programs that ask by a name of their own do. testdata/requests has what real ones
// sent: for the browsers each kind of request that a page can make, with every header
// that it can choose chosen to look like a program.
func TestReboundNames(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	a := c.AddServer("s1")
	harness.Configure(t, a, harness.Keys{"bootstrap": true, "http_config": harness.Keys{"allowed_hosts": []string{"evil.example"}}})
	harness.Must(t, a.Start())
	harness.Await(t, "a leader", func() error { _, err := a.Do("PUT", "/v1/kv/x", nil); return err })
	// A reload replaces the list of names.
	harness.Configure(t, a, harness.Keys{"bootstrap": true, "http_config": harness.Keys{"allowed_hosts": []string{"ui.example.org"}}})
	_, err := a.Do("PUT", "/v1/agent/reload", nil)
	harness.Must(t, err)

	for _, row := range []struct {
		file, host string // host replaces the name that was asked for; "" leaves it
		refused    bool
	}{
		{"chromium-156", "", true}, {"firefox-153", "", true}, {"programs", "", false},
		{"chromium-156", "ui.example.org:8500", false}, {"firefox-153", "localhost:8500", false},
	} {
		b, err := os.ReadFile(filepath.Join("testdata", "requests", row.file))
		harness.Must(t, err)
		for head := range strings.SplitSeq(strings.TrimSpace(string(b)), "\n\n") {
			if row.host != "" {
				if strings.Contains(head, "Origin: null") { // another site's under every name
					continue
				}
				head = strings.ReplaceAll(head, "evil.example:8500", row.host)
			}
			code, text := replay(t, a, head)
			want := http.StatusOK
			switch {
			case row.refused:
				want = http.StatusForbidden
			case strings.HasPrefix(head, "POST "): // the routes of these requests have no such method
				want = http.StatusMethodNotAllowed
			}
			if code != want || row.refused && !strings.Contains(text, "http_config.allowed_hosts") {
				t.Errorf("%s: %d %.200s\n%s", row.file, code, text, head)
			}
		}
	}
}

// replay sends a request that was recorded, with a body of the length that it had.
func replay(t testing.TB, a *harness.Agent, head string) (int, string) {
	t.Helper()
	conn, err := net.DialTimeout("tcp", a.Addr(harness.HTTPPort), harness.Patience)
	harness.Must(t, err)
	defer conn.Close()
	harness.Must(t, conn.SetDeadline(time.Now().Add(harness.Patience)))
	length := 0
	for line := range strings.SplitSeq(head, "\n") {
		if name, value, _ := strings.Cut(line, ": "); strings.EqualFold(name, "Content-Length") {
			length, err = strconv.Atoi(value)
			harness.Must(t, err)
		}
	}
	fmt.Fprint(conn, strings.ReplaceAll(head, "\n", "\r\n"), "\r\n\r\n", strings.Repeat("x", length))
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	harness.Must(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	harness.Must(t, err)
	return resp.StatusCode, string(b)
}
