package httpapi

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/telemetry/audit"
	"lictor/agent/telemetry/logs"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
	"lictor/test/harness/expect"
	"lictor/test/harness/routetable"
)

func openAuditAt(t *testing.T, path string, isSecret func(string) bool) *audit.Log {
	log, err := audit.Open(audit.Config{
		Sinks: []audit.Sink{{File: logs.FileOptions{Path: path}}}, Log: hclog.NewNullLogger(), IsSecret: isSecret,
		Identify: func(context.Context, string, audit.Lookup) (audit.Token, bool) { return audit.Token{}, true },
	})
	must(t, err)
	return log
}

// openAudit returns an audit log, and a function that closes it and returns its text.
func openAudit(t *testing.T, isSecret func(string) bool) (*audit.Log, func() string) {
	path := filepath.Join(t.TempDir(), "audit.json")
	log := openAuditAt(t, path, isSecret)
	return log, func() string {
		log.Close()
		b, err := os.ReadFile(path)
		must(t, err)
		return string(b)
	}
}

// A parked request is read twice, and is in the audit log once, also if its client hangs up.
func TestAuditOfParkedRequests(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "audit.json")
	log := openAuditAt(t, path, nil)
	t.Cleanup(log.Close)
	v := viewing(t, Config{Audit: log})
	statuses := func(want ...string) {
		t.Helper()
		expect.Eventually(t, "the log has "+strings.Join(want, ","), func() bool {
			b, _ := os.ReadFile(path) // then nothing is found
			var got []string
			for line := range strings.Lines(string(b)) {
				var event struct {
					Payload struct{ Response struct{ Status string } }
				}
				json.Unmarshal([]byte(line), &event)
				got = append(got, event.Payload.Response.Status)
			}
			return slices.Equal(got, want)
		})
	}
	statuses("", "200")
	c := v.dial()
	c.ask(7, "1m")
	v.parked(1)
	statuses("", "200", "")
	v.set(8)
	c.want("8")
	c.ask(8, "1m")
	v.parked(1)
	c.Close()
	statuses("", "200", "", "200", "", "499")
}

// With a large ca_file, crypto/tls does not build the chains itself, and a connection has no VerifiedChains.
func TestAuditNamesTheCertificateWithALargeCAFile(t *testing.T) {
	t.Parallel()
	log, text := openAudit(t, nil)
	a, _ := serve(t, Config{Backend: controlled(t, 1), Audit: log}, false)
	r := httptest.NewRequest(http.MethodGet, "https://localhost/v1/status/leader", nil)
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: "alice"}}}}
	a.serveHTTP(httptest.NewRecorder(), r)
	if got := text(); !strings.Contains(got, `"certificate":"alice"`) {
		t.Errorf("the log is:\n%s", got)
	}
}

// auditCase is a request that succeeds, and the texts that its last line in the audit log must have.
type auditCase struct{ request, body, want string }

const objectID = "dddddddd-2222-3333-4444-555555555555"

// checkAudit sends the requests to an API whose servers refuse nothing. It replaces $ID by objectID.
func checkAudit(t *testing.T, cases func(*API) []auditCase) {
	f := controlled(t, 1)
	f.agreeing, f.servers.acl, f.callers[""] = true, aclServers, acl.Unrestricted()
	f.addService(objectID, "web")
	f.addCheck(objectID, "")
	for _, method := range []string{wire.MethodSessionApply, wire.MethodPreparedQueryApply, wire.MethodOperatorAreaApply} {
		f.replies[method] = objectID
	}
	f.replies[wire.MethodKVSApply] = true
	f.replies[wire.MethodSessionRenew] = wire.IndexedSessions{Sessions: []*wire.Session{{ID: objectID}}}
	f.replies[wire.MethodOperatorAreaList] = wire.IndexedAreas{Areas: []*wire.Area{{ID: objectID}}}
	for _, method := range []string{wire.MethodACLLogin, wire.MethodACLOIDCCallback, wire.MethodACLBootstrapTokens} {
		f.replies[method] = wire.ACLToken{AccessorID: objectID}
	}
	log, text := openAudit(t, nil)
	a, addr := serve(t, Config{Backend: f, Audit: log}, false)
	all, withID := cases(a), strings.NewReplacer("$ID", objectID, "$FINGERPRINT", redact.Fingerprint(objectID)).Replace
	for _, c := range all {
		method, path, _ := strings.Cut(withID(c.request), " ")
		resp := do(t, method, "http://"+addr+path, withID(c.body))
		if b, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
			t.Errorf("%s %s: %d %s", c.request, c.body, resp.StatusCode, b)
		}
	}
	last := slices.DeleteFunc(strings.Split(text(), "\n"), func(line string) bool { return !strings.Contains(line, "OperationComplete") })
	if len(last) != len(all) {
		t.Fatalf("%d last lines for %d requests", len(last), len(all))
	}
	for i, c := range all {
		for want := range strings.FieldsSeq(withID(c.want)) {
			if !strings.Contains(last[i], want) {
				t.Errorf("%s %s: the line lacks %s: %s", c.request, c.body, want, last[i])
			}
		}
	}
	t.Logf("%d requests", len(all))
}

func TestAuditNamesEveryOperationOfATransaction(t *testing.T) {
	t.Parallel()
	kvVerbs := "set cas lock unlock delete delete-cas delete-tree get get-or-empty get-tree check-index check-session check-not-exists"
	const verbs = "set cas get delete delete-cas"
	var cases []auditCase
	for _, op := range []struct{ verbs, body, want string }{
		{kvVerbs, `"KV":{"Verb":"%s","Key":"app/a"}`, `"key","name":"app/a"`},
		{"set delete-tree", `"KV":{"Verb":"%s","Key":"app/$ID"}`, `"key","name":"app/$ID"`},
		{"delete-tree get-tree", `"KV":{"Verb":"%s"}`, `"key","name":"/"`},
		{verbs, `"Node":{"Verb":"%s","Node":{"Node":"db"}}`, `"node","name":"db"`},
		{verbs, `"Node":{"Verb":"%s","Node":{"ID":"$ID"}}`, `"node","name":"$ID"`},
		{verbs, `"Node":{"Verb":"%s","Node":{"Node":"decoy","ID":"$ID"}}`, `"node","name":"$ID"`},
		{verbs, `"Service":{"Verb":"%s","Node":"db","Service":{"ID":"$ID","Service":"web"}}`, `"service","name":"$ID","node":"db"`},
		{verbs, `"Service":{"Verb":"%s","Node":"db","Service":{"Service":"web"}}`, `"service","name":"web","node":"db"`},
		{verbs, `"Check":{"Verb":"%s","Check":{"Node":"db","CheckID":"$ID","Name":"disk"}}`, `"check","name":"$ID","node":"db"`},
		{verbs, `"Check":{"Verb":"%s","Check":{"Node":"db","Name":"disk"}}`, `"check","name":"disk","node":"db"`},
		{"delete", `"Session":{"Verb":"%s","Session":{"ID":"$ID"}}`, `"session","name":"$ID"`},
	} {
		snakeCase := func(key string) string { return strings.ToLower(strings.Replace(key, "CheckID", "check_id", 1)) }
		for _, spell := range []func(string) string{strings.Clone, strings.ToLower, strings.ToUpper, snakeCase} {
			body := regexp.MustCompile(`"\w+":`).ReplaceAllStringFunc(op.body, spell)
			for verb := range strings.FieldsSeq(op.verbs) {
				cases = append(cases, auditCase{"PUT " + txnPath, "[{" + fmt.Sprintf(body, verb) + "}]", op.want + `,"verb":"` + verb + `"`})
			}
		}
	}
	checkAudit(t, func(*API) []auditCase { return cases })
}

func TestAuditNamesTheObjectOfEveryWrite(t *testing.T) {
	t.Parallel()
	var cases []auditCase
	for _, row := range routetable.Rows {
		for _, c := range row.Audit {
			cases = append(cases, auditCase{c.Request, c.Body, c.Want})
		}
	}
	checkAudit(t, func(a *API) []auditCase {
		var deregistrations []auditCase // they come last, because other routes need the service and the check
		for _, row := range a.table() {
			for _, method := range row.methods {
				hasCase := slices.ContainsFunc(cases, func(c auditCase) bool {
					r := httptest.NewRequest(strings.Fields(c.request)[0], strings.Fields(c.request)[1], nil)
					return r.Method == method && a.router.find(r.URL.Path).path == row.path
				})
				inPath := auditCase{method + " " + row.path + "$ID?enable=true", `{}`, `"endpoint":"` + row.path + `$ID"`}
				switch {
				case method == http.MethodGet, hasCase, routetable.Find(row.path).NoObject:
				case !strings.HasSuffix(row.path, "/"):
					t.Errorf("%s %s needs Audit or NoObject in its row in test/harness/routetable/rows.go", method, row.path)
				case strings.HasSuffix(row.path, "/deregister/"):
					deregistrations = append(deregistrations, inPath)
				default:
					cases = append(cases, inPath)
				}
			}
		}
		return append(cases, deregistrations...)
	})
}

func TestAuditHasTheHeadersOfProxies(t *testing.T) {
	t.Parallel()
	log, text := openAudit(t, nil)
	_, addr := serve(t, Config{Backend: controlled(t, 1), Audit: log}, false)
	rows := []struct {
		sent []string
		want string
	}{
		{nil, ""},
		{[]string{"192.0.2.1"}, "192.0.2.1"},
		{[]string{"192.0.2.1, 192.0.2.2", "192.0.2.3"}, "192.0.2.1, 192.0.2.2, 192.0.2.3"},
		{[]string{`for="[2001:db8::1]"},"remote_addr":"x\`}, `for="[2001:db8::1]"},"remote_addr":"x\`},
		{[]string{"a\xff\tb"}, "a\ufffd\tb"},
		{[]string{strings.Repeat("x", 5000), "192.0.2.3"}, "..." + strings.Repeat("x", 245) + ", 192.0.2.3"},
		{[]string{objectID}, redact.Text(objectID)},
	}
	names := []string{"X-Forwarded-For", "Forwarded", "Via"}
	for _, row := range rows {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/v1/none", nil)
		must(t, err)
		for _, name := range names {
			r.Header[name] = row.sent
		}
		resp, err := http.DefaultTransport.RoundTrip(r)
		must(t, err)
		resp.Body.Close()
	}
	lines := slices.DeleteFunc(strings.Split(text(), "\n"), func(line string) bool { return !strings.Contains(line, "OperationStart") })
	if len(lines) != len(rows) {
		t.Fatalf("%d lines for %d requests", len(lines), len(rows))
	}
	for i, line := range lines {
		var event struct {
			Payload struct {
				Request struct {
					From    string `json:"remote_addr"`
					Headers map[string]string
				}
			}
		}
		must(t, json.Unmarshal([]byte(line), &event))
		for _, name := range names {
			if got := event.Payload.Request; got.Headers[name] != rows[i].want || !strings.HasPrefix(got.From, "127.") {
				t.Errorf("%s is not %q: %s", name, rows[i].want, line)
			}
		}
	}
}
