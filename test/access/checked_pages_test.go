package access

import (
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"lictor/test/harness"
)

// A health check may read the web pages, also through a proxy and without a token. It runs as the agent's user, but reaches no
// restricted route through a page.
func TestHealthChecksOfThePages(t *testing.T) {
	t.Parallel()
	for _, acls := range []bool{false, true} {
		t.Run(fmt.Sprint("acls=", acls), func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			a := c.AddServer("s1")
			harness.Configure(t, a, harness.Keys{"bootstrap": true,
				"acl": harness.Keys{"enabled": acls, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken}}})
			c.Token(harness.RootToken)
			harness.Must(t, a.Start())
			harness.Await(t, "a leader", func() error { _, err := a.Do("PUT", "/v1/kv/x", nil); return err })
			direct := &url.URL{Scheme: "http", Host: a.Addr(harness.HTTPPort)}
			proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(direct))
			defer proxy.Close()

			want := map[string]string{} // by check, a part of its output
			for _, site := range []string{direct.String(), proxy.URL} {
				for request, output := range map[string]string{
					"GET /ui/": "200 OK", "HEAD /ui/": "200 OK", "GET /ui": "200 OK", "GET /ui/dc1/services": "200 OK",
					"POST /ui/encryption": "403 Forbidden",
				} {
					method, path, _ := strings.Cut(request, " ")
					header := "{}"
					if method == "POST" { // not even a token lets a check in
						header = fmt.Sprintf(`{"X-Consul-Token":[%q]}`, harness.RootToken)
					}
					name := fmt.Sprint("check-", len(want))
					check := fmt.Sprintf(`{"Name":%q,"HTTP":%q,"Method":%q,"Header":%s,"Interval":"1s"}`, name, site+path, method, header)
					_, err := a.Do("PUT", "/v1/agent/check/register", []byte(check))
					harness.Must(t, err)
					want[name] = output
				}
			}
			harness.Await(t, "the results of the checks", func() error {
				var checks map[string]struct{ Output string }
				if err := a.GetJSON("/v1/agent/checks", &checks); err != nil {
					return err
				}
				for name, output := range want {
					if got := checks[name].Output; !strings.Contains(got, output) {
						return fmt.Errorf("%s lacks %q: %.200s", name, output, got)
					}
				}
				return nil
			})
		})
	}
}
