package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/test/harness/expect"
)

// bodyForAnyone is how large a body may be without a write permission.
const bodyForAnyone = 512 << 10

// endingBody is a body whose end arrives when release is closed. arrived is called when all the rest was read.
type endingBody struct {
	size    int
	arrived func()
	release <-chan struct{}
	read    int // only the reader and, after it, the test use it
}

func (b *endingBody) Read(p []byte) (int, error) {
	if b.read == b.size {
		b.arrived()
		<-b.release
		return 0, io.EOF
	}
	n := min(len(p), b.size-b.read)
	b.read += n
	return n, nil
}

// Callers without a token cannot fill the memory with large bodies. It is not parallel to other tests, because it looks
// at the heap.
func TestBodiesOfOutsiders(t *testing.T) {
	const callers, size, bound = 60, 15 << 20, 32 << 20
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.holder("honest", exact(acl.Node, "node-0", acl.Write))
	a, _ := serve(t, Config{Backend: f}, false)
	honest := `{"Node":"n","Address":"10.0.0.1","Check":{"CheckID":"c","Output":"` + strings.Repeat("x", 600<<10) + `"}}`
	for _, row := range a.table() {
		i := slices.IndexFunc(row.methods, func(m string) bool { return m == http.MethodPut || m == http.MethodPost })
		if i < 0 || row.path == snapshotPath { // a snapshot is not kept in memory
			continue
		}
		path := row.path
		if strings.HasSuffix(path, "/") {
			path += "x"
		}
		t.Run("CVE-2026-105626 "+path, func(t *testing.T) {
			before := expect.LiveHeap(t)
			release := make(chan struct{})
			var bodies []*endingBody
			var settled, ended sync.WaitGroup // settled: their requests are answered, or only the ends of their bodies are missing
			for n := range callers {
				settled.Add(1)
				done := sync.OnceFunc(settled.Done)
				body := &endingBody{size: size, arrived: done, release: release}
				bodies = append(bodies, body)
				req := httptest.NewRequest(row.methods[i], path, body)
				req.RemoteAddr = fmt.Sprintf("192.0.2.%d:1000", n+1)
				if req.ContentLength = size; n%6 == 0 {
					req.ContentLength = -1
				}
				ended.Go(func() {
					defer done()
					a.serveHTTP(httptest.NewRecorder(), req)
				})
			}
			settled.Wait()
			if more := expect.LiveHeap(t) - before; more > bound {
				t.Errorf("the bodies of %d callers take %d MiB", callers, more>>20)
			}
			req := httptest.NewRequest("PUT", catalogRegisterPath, strings.NewReader(honest))
			req.Header.Set("X-Consul-Token", "honest")
			w := httptest.NewRecorder()
			if a.serveHTTP(w, req); w.Code != http.StatusOK {
				t.Errorf("an honest caller beside them: %d %s", w.Code, w.Body)
			}
			close(release)
			ended.Wait()
			for _, b := range bodies {
				if b.read > bodyForAnyone+1 {
					t.Fatalf("%d bytes of a body were read", b.read)
				}
			}
		})
	}
}

// sendDespiteReset sends a request, and reads the response even if the server closes the connection before it has read the whole
// body. An http.Transport returns the error of its write if that comes first.
func sendDespiteReset(t *testing.T, req *http.Request) (*http.Response, error) {
	conn, err := net.Dial("tcp", req.URL.Host)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { conn.Close() })
	go req.Write(conn)
	return http.ReadResponse(bufio.NewReader(conn), req)
}

// Only who may write something may send more than 512 KiB. Everybody else is told that he lacks the permission, and not
// that his body is too large.
func TestLargeBodiesNeedPermission(t *testing.T) {
	t.Parallel()
	const off, on, report, slot = "off", "on", "report", "on, and the agent has a token for requests without one"
	for _, row := range []struct {
		control, token, path string
		size, code           int
		text                 string
	}{
		{on, "", "/v1/kv/a", bodyForAnyone, 200, ""}, // the servers decide
		{on, "", "/v1/kv/a", bodyForAnyone + 1, 403, "Permission denied: anonymous token lacks permission to write anything"},
		{on, "", "/v1/session/create", bodyForAnyone + 1, 403, "to write anything"},
		{on, "", "/v1/txn", bodyForAnyone + 1, 403, "to write anything"},
		{on, "", "/v1/txn", maxReportBytes + 1, 403, "to write anything"},
		{on, "reader", "/v1/kv/a", bodyForAnyone + 1, 403, "token with AccessorID 'reader' lacks permission to write anything"},
		{on, "unknown", "/v1/kv/a", bodyForAnyone + 1, 403, "ACL not found"},
		{on, "known in dc2", "/v1/catalog/register?dc=dc2", bodyForAnyone + 1, 200, ""},
		{on, "writer", "/v1/kv/a", bodyForAnyone, 200, ""},
		{on, "writer", "/v1/kv/a", bodyForAnyone + 1, 413, "limits.kv_max_value_size"},
		{on, "writer", "/v1/catalog/register", bodyForAnyone + 1, 200, ""},
		{on, "writer", "/v1/catalog/register", maxReportBytes + 1, 413, "too large"},
		{slot, "", "/v1/kv/a", bodyForAnyone + 1, 403, "to write anything (the request has no token, so this is the one from acl.tokens.default"},
		{report, "", "/v1/catalog/register", bodyForAnyone + 1, 200, ""},
		{report, "", "/v1/kv/a", bodyForAnyone + 1, 413, "too large"},
		{off, "", "/v1/catalog/register", bodyForAnyone + 1, 200, ""},
		{off, "", "/v1/kv/a", bodyForAnyone + 1, 413, "too large"},
		{on, "", "/ui/keys/a", bodyForAnyone, 200, ""},
		{on, "", "/ui/keys/a", bodyForAnyone + 1, 403, "anonymous token lacks permission to write anything"},
		{on, "writer", "/ui/keys/a", bodyForAnyone + 1, 200, ""},
	} {
		f := controlled(t, 1)
		f.servers.acl = aclServers
		f.holder("reader", exact(acl.Key, "a", acl.Read), exact(acl.Operator, "", acl.Read))
		f.holder("writer", exact(acl.Node, "node-0", acl.Write))
		f.control.Enabled, f.control.Report = row.control != off, row.control == report
		if row.control == slot {
			f.SetToken(tokens.Default, "reader")
		}
		if row.control == report {
			f.callers[""].Observe = func(*acl.Caller, acl.Permission, bool) {}
		}
		_, addr := serve(t, Config{
			Backend: f, Pages: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), PagesPath: "/ui/",
			PageToken: func(r *http.Request) string { return r.Header.Get("X-Consul-Token") },
		}, false)
		const begin, end = `{"Node":"n","Address":"10.0.0.1","Check":{"CheckID":"c","Output":"`, `"}}`
		text := begin + strings.Repeat("x", row.size-len(begin+end)) + end
		for _, chunked := range []bool{false, true} {
			var body io.Reader = strings.NewReader(text)
			if chunked {
				body = io.MultiReader(body) // hides its length
			}
			req, err := http.NewRequest("PUT", "http://"+addr+row.path, body)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("X-Consul-Token", row.token)
			resp, err := sendDespiteReset(t, req)
			if err != nil {
				t.Errorf("%+v, chunked %t: %v", row, chunked, err)
				continue
			}
			answer, _ := io.ReadAll(resp.Body)
			resp.Body.Close()
			if resp.StatusCode != row.code || !strings.Contains(string(answer), row.text) {
				t.Errorf("%+v, chunked %t: %d %.300s", row, chunked, resp.StatusCode, answer)
			}
		}
	}
}
