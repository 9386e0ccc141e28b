package access

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/routetable"
)

// badInputRequests returns the requests of all routes that get bad input.
func badInputRequests() (all []routetable.Request) {
	for _, row := range routetable.Rows {
		if row.NoBadInput == "" {
			all = append(all, row.Requests()...)
		}
	}
	return all
}

// badName matches the errors about a name that have status 500.
var badName = regexp.MustCompile(`non-existent prepared query|a node name must be|user event exceeds configured limit`)

// Every route of a real server, over HTTPS with a certificate of each role and
// without one, with what it does not expect: the answer says whose fault it is,
// and the process lives and goes on.
func TestEveryRouteWithBadInput(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true, "ports": harness.Keys{"https": 8501, "http": -1}},
		harness.TLSFiles, harness.VerifyKeys(true, true, true))
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
	harness.Must(t, s.Put(nil))
	cliCert := harness.Issue(t, ca, "cli.dc1.consul")
	harness.Must(t, s.Put(map[string][]byte{"cli.pem": cliCert.CertPEM, "cli-key.pem": cliCert.KeyPEM}))
	c.APICert(s.Dir+"/cli.pem", s.Dir+"/cli-key.pem")
	harness.Must(t, s.Start())
	writes := func() error {
		b, err := s.Do("PUT", "/v1/kv/alive", []byte("x"))
		if err == nil && strings.TrimSpace(string(b)) != "true" {
			err = fmt.Errorf("answer %q", b)
		}
		return err
	}
	harness.Await(t, "a write", writes)

	client := func(cert *harness.Cert) *http.Client {
		tc := &tls.Config{InsecureSkipVerify: true}
		if cert != nil {
			pair, err := cert.TLS()
			harness.Must(t, err)
			tc.Certificates = []tls.Certificate{pair}
		}
		tr := &http.Transport{TLSClientConfig: tc}
		t.Cleanup(tr.CloseIdleConnections)
		return &http.Client{Transport: tr}
	}
	ask := func(cl *http.Client, method, path string, body []byte) (int, string, error) {
		req, err := http.NewRequest(method, "https://"+s.Addr(harness.HTTPSPort)+path, bytes.NewReader(body))
		if err != nil {
			return 0, "", err
		}
		resp, err := cl.Do(req)
		if err != nil {
			return 0, "", err
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		return resp.StatusCode, string(b), err
	}
	operator := client(cliCert)
	wants := func(what string, method, path string, body []byte, codes ...int) {
		t.Helper()
		code, text, err := ask(operator, method, path, body)
		for _, want := range codes {
			if err == nil && code == want {
				return
			}
		}
		t.Errorf("%s: %s %s: %d, want one of %v (%.100q, %v)", what, method, path, code, codes, text, err)
	}
	big := bytes.Repeat([]byte{'x'}, 600<<10)
	names := []string{"plain", "a/b", "%2e%2e%2f", "%c3%bc", "%20", "a%2Fb", strings.Repeat("n", 2000)}
	for _, row := range badInputRequests() {
		path := strings.ReplaceAll(row.Path, "{}", "x")
		wants("a wrong method", http.MethodPatch, path, nil, 405)
		wants("control bytes", row.Method, strings.ReplaceAll(row.Path, "{}", "x")+"%00", nil, 400)
		if row.Method != http.MethodGet {
			wants("an oversize body", row.Method, path, big, 413)
		}
		if row.JSON {
			for _, bad := range []string{"{", `[]`, `"x"`, `{"NoSuchField": 1}`, "null null", ""} {
				if bad == "[]" && path == "/v1/txn" {
					continue // no operations are none too few
				}
				if strings.Contains(bad, "NoSuchField") && path == "/v1/session/create" {
					continue // as Consul, it ignores unknown fields
				}
				code, text, err := ask(operator, row.Method, path, []byte(bad))
				if err != nil || code < 400 && !(bad == "" && strings.HasPrefix(path, "/v1/session")) || code >= 500 && bad != "" {
					t.Errorf("body %q: %s %s: got %d %.100q, %v; want a status from 400 to 499", bad, row.Method, path, code, text, err)
				}
			}
		}
		if strings.Contains(row.Path, "{}") {
			for _, name := range names {
				code, text, err := ask(operator, row.Method, strings.ReplaceAll(row.Path, "{}", name), nil)
				if err != nil || code >= 500 && !(code == 500 && badName.MatchString(text)) {
					t.Errorf("%s %.60s: got %d %.100q, %v; want a response that is no fault of the server",
						row.Method, strings.ReplaceAll(row.Path, "{}", name), code, text, err)
				}
			}
		}
		sep := "?"
		if strings.Contains(path, "?") {
			sep = "&"
		}
		if row.Method == http.MethodGet && (strings.HasPrefix(path, "/v1/catalog/n") || strings.HasPrefix(path, "/v1/health/") || strings.HasPrefix(path, "/v1/kv/")) {
			wants("a bad index", row.Method, path+sep+"index=x", nil, 400)
			wants("a bad wait", row.Method, path+sep+"index=1&wait=x", nil, 400)
			wants("both", row.Method, path+sep+"stale&consistent", nil, 400)
			wants("an unknown datacenter", row.Method, path+sep+"dc=nowhere", nil, 500)
		}
	}
	harness.Must(t, writes())

	// The roles: any certificate of our CA is let in, and nothing else.
	for _, role := range []string{"server.dc1.consul", "client.dc1.consul", "cli.dc1.consul", "server.dc2.consul", "somebody.example"} {
		cl := client(harness.Issue(t, ca, role))
		for _, row := range badInputRequests() {
			if row.Method != http.MethodGet {
				continue
			}
			path := strings.ReplaceAll(row.Path, "{}", "x")
			if code, text, err := ask(cl, row.Method, path, nil); err != nil || code >= 500 {
				t.Errorf("%s: GET %s: got %d %.100q, %v; want a status below 500", role, path, code, text, err)
			}
		}
	}
	for what, cl := range map[string]*http.Client{"no certificate": client(nil),
		"a certificate of another CA": client(harness.Issue(t, harness.MustCA(t, "other"), "cli.dc1.consul"))} {
		for _, row := range badInputRequests() {
			if code, _, err := ask(cl, row.Method, strings.ReplaceAll(row.Path, "{}", "x"), nil); err == nil {
				t.Errorf("%s: %s %s: got status %d, want a refused handshake", what, row.Method, row.Path, code)
			}
		}
	}
	harness.Must(t, writes())
}
