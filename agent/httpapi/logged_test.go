package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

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
		"/v1/acl/token/%s", "/v1/acl/token/%s/clone", "/v1/acl/%%74oken/%s", "/v1/acl/token//%s", "/v1/query//%s", "/v1/authority/join-token/%s", "/v1/agent/token/default/%s", "/v1/agent/token/%s",
		// Whoever knows the ID of a query without a name may use it.
		"/v1/query/%s", "/v1/query/%s/execute", "/v1/query/%s/explain",
		// Old programs for Consul, and mistakes.
		"/v1/acl/info/%s", "/v1/acl/destroy/%s", "/v1/acl/clone/%s", "/v1/ACL/token/%s", "/v1//acl/token/%s", "/acl/token/%s", "/v1/acl/tokens/%s", "/v1/token/%s",
		"/v1/acl/oidc/callback?code=%s", "/v1/acl/oidc/callback?state=x&id_token=%s", "/v1/acl/login?BearerToken=%s", "/v1/acl/tokens?filter=SecretID==%s", "/v1/acl/token/self?secret=%s",
		"/v1/kv/a?tokn=%s", "/ui/access?code=%s", "/v1/operator/keyring?key=x&password=%s", "/v1/agent/connect/ca/leaf/web?token=%s",
	} {
		for _, method := range []string{"GET", "PUT", "DELETE", "PATCH"} {
			do(t, method, "http://"+addr+fmt.Sprintf(path, canary), "{}")
		}
		if text := log.String(); strings.Contains(text, canary) {
			i := strings.Index(text, canary)
			t.Fatalf("%s: the log has the secret: %.500s", path, text[max(i-200, 0):])
		}
	}
	for _, hidden := range []string{"url=/v1/acl/token/<hidden> ", "url=/v1/query/<hidden>/execute ", "?code=<hidden>"} {
		if !strings.Contains(log.String(), hidden) {
			t.Errorf("the log does not have %s", hidden)
		}
	}
	for _, path := range []string{
		"/v1/kv/app%20one/token/x?dc=dc2&recurse=", "/v1/query/db/execute?near=_agent", "/v1/acl/token/self", "/v1/acl/policy/" + canary, "/v1/session/info/" + canary,
		"/v1/agent/token/default", "/v1/health/service/web?filter=a+%3D%3D+b&index=7&wait=1ms", "/v1/nothing", "/ui/keys/a/b/c",
	} {
		resp := do(t, "GET", "http://"+addr+path, "")
		io.Copy(io.Discard, resp.Body)
		if !strings.Contains(log.String(), "url=\""+path+"\"") && !strings.Contains(log.String(), "url="+path+" ") {
			t.Errorf("the log does not have %s", path)
		}
	}
}
