package httpapi

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// What may be a secret in a URL does not get into the log, whoever has put it there and whatever the answer is.
func TestSecretsInURLsStaySecret(t *testing.T) {
	t.Parallel()
	const canary = "c4a9a4b1-0d57-4e0f-9b7c-3f1d2e4b5a69"
	f := controlled(t, 1)
	f.servers.acl = aclServers
	var log expect.Log
	_, addr := serve(t, Config{
		Backend: f, Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Trace}), BlockEndpoints: []string{"/v1/operator"},
		Pages: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), PagesPath: "/ui/",
	}, false)
	for _, path := range []string{
		// The secret of a token, or a whole join token, in place of its ID.
		"/v1/acl/policy/%s", "/v1/acl/token/%s", "/v1/acl/token/%s/clone", "/v1/acl/%%74oken/%s", "/v1/acl/token//%s", "/v1/query//%s", "/v1/authority/join-token/%s", "/v1/agent/token/default/%s", "/v1/agent/token/%s",
		// Whoever knows the ID of a query without a name may use it.
		"/v1/query/%s", "/v1/query/%s/execute", "/v1/query/%s/explain",
		// Programs for Consul's legacy ACL API, and mistakes.
		"/v1/acl/info/%s", "/v1/acl/destroy/%s", "/v1/acl/clone/%s", "/v1/ACL/token/%s", "/v1//acl/token/%s", "/acl/token/%s", "/v1/acl/tokens/%s", "/v1/token/%s",
		"/v1/acl/oidc/callback?code=%s", "/v1/acl/oidc/callback?state=x&id_token=%s", "/v1/acl/login?BearerToken=%s", "/v1/acl/tokens?filter=SecretID==%s", "/v1/acl/token/self?secret=%s",
		"/v1/kv/a?tokn=%s", "/ui/access?code=%s", "/ui/dc1/acls/%s", "/ui/dc1/acls/tokens/%s",
		"/v1/operator/keyring?key=x&password=%s", "/v1/agent/connect/ca/leaf/web?token=%s",
	} {
		for _, method := range []string{"GET", "PUT", "DELETE", "PATCH"} {
			do(t, method, "http://"+addr+fmt.Sprintf(path, canary), "{}")
		}
		if text := log.String(); strings.Contains(text, canary) {
			i := strings.Index(text, canary)
			t.Fatalf("%s: the log has the secret: %.500s", path, text[max(i-200, 0):])
		}
	}
	for _, hidden := range []string{"url=/v1/acl/token/<hidden> ", "url=/v1/query/<hidden>/execute ", "?<hidden>=<hidden>", "/policy/<hidden:"} {
		if !strings.Contains(log.String(), hidden) {
			t.Errorf("the log does not have %s", hidden)
		}
	}
	for _, path := range []string{
		"/v1/kv/app%20one/token/x?dc=dc2&recurse=", "/v1/query/db/execute?near=_agent", "/v1/acl/token/self",
		"/v1/agent/token/default", "/v1/health/service/web?tag=a+b&index=7&wait=1ms", "/v1/nothing", "/ui/keys/a/b/c",
	} {
		resp := do(t, "GET", "http://"+addr+path, "")
		io.Copy(io.Discard, resp.Body)
		if !strings.Contains(log.String(), "url=\""+path+"\"") && !strings.Contains(log.String(), "url="+path+" ") {
			t.Errorf("the log does not have %s", path)
		}
	}
}

// A secret in any position of a request for any route is neither in the log nor in the audit log.
func TestCanaryOnEveryRoute(t *testing.T) {
	t.Parallel()
	// The agent knows the token, and not the other secrets.
	const token, canary, key = "70cecafe-0d57-4e0f-9b7c-3f1d2e4b5a69", "c4a9a4b1-1111-4e0f-9b7c-3f1d2e4b5a69", "pUqJrVyVRj5j+iYEkM/tFQYfWy7Cu5s="
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.refuse = map[string]error{wire.MethodOperatorTransferLeader: wire.Error("no such server")} // the simulated Raft takes any ID
	f.callers[""], f.callers[token] = acl.Unrestricted(), acl.Unrestricted()
	var log expect.Log
	auditLog, auditText := openAudit(t, func(text string) bool { return text == token })
	a, _ := serve(t, Config{
		Backend: f, Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Trace}), Audit: auditLog,
		Pages: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), PagesPath: "/ui/",
	}, false)
	find := func(where, text string) {
		for _, part := range []string{token[:13], canary[:13], key[:12], key[18:30], "hunter2"} {
			if i := strings.Index(text, part); i >= 0 {
				t.Errorf("%s has a secret: %.600s", where, text[max(i-400, 0):])
			}
		}
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	requests := 0
	send := func(method, target string, header ...string) (errorText string) {
		requests++
		r, w := httptest.NewRequest(method, target, strings.NewReader("{}")), httptest.NewRecorder()
		for i := 0; i < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		r.Host = canary + ".test"
		if row := a.router.find(r.URL.Path); row != nil && row.stream {
			r = r.WithContext(ended)
		}
		if a.Handler().ServeHTTP(w, r); w.Code < 400 {
			return ""
		}
		return w.Body.String()
	}
	rows := a.table()
	for _, path := range []string{"/", "/v1/", "/ui/", "/ui/keys/", "/ui/access/", "/ui/access/tokens/", debugPath} {
		rows = append(rows, route{path: path, methods: []string{"GET", "POST"}})
	}
	for _, row := range rows {
		plain, below := row.path, row.path+"/"
		if strings.HasSuffix(row.path, "/") {
			plain, below = row.path+"x", row.path
		}
		find("the error for a method", send(canary, plain))
		send("OPTIONS", below+canary)
		for _, method := range row.methods {
			var errorTexts []string
			for _, name := range slices.Sorted(maps.Keys(loggedParams)) {
				if text := send(method, plain+"?"+name+"="+canary); !slices.Contains(idParams, name) {
					errorTexts = append(errorTexts, text)
				}
			}
			for _, query := range []string{canary, canary + "=1", "a=" + canary, "tag=" + key, "filter=" + canary + "+%3D%3D+1", "%zz&" + canary} {
				errorTexts = append(errorTexts, send(method, plain+"?"+query))
			}
			send(method, plain+"?hunter2&q=hunter2&filter=hunter2&password=hunter2&pretty=hunter2&reason=hunter2")
			for _, name := range []string{tokenHeader, "Authorization", "Cookie", "Referer", "User-Agent", "X-Forwarded-For", "Forwarded", "Via", "Origin"} {
				errorTexts = append(errorTexts, send(method, plain, name, canary))
			}
			for _, name := range []string{token, "a/" + token + "/b", "/" + token} {
				errorTexts = append(errorTexts, send(method, below+name, tokenHeader, token))
			}
			send(method, below+wire.JoinTokenPrefix+"hunter2-0123456789")
			if method == http.MethodGet { // the audit log names what a write has changed, unless it knows that to be a secret
				send(method, below+canary)
				send(method, below+key)
			}
			find("an error of "+method+" "+row.path, strings.Join(errorTexts, "\n"))
		}
	}
	find("the log", log.String())
	text := auditText()
	find("the audit log", text)
	if lines := strings.Count(text, "\n"); lines != 2*requests {
		t.Errorf("the audit log has %d lines for %d requests", lines, requests)
	}
	t.Logf("%d requests", requests)
}
