package ui

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
)

func TestAddressesOfConsul(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/catalog/datacenters": `["dc1","dc2"]`})
	const instance = "services/web?instance=web-1&node=n1"
	for from, to := range map[string]string{
		"dc1": "", "dc1/": "", "DC2": "?dc=dc2", "dc1/overview/server-status": "cluster", "dc1/intentions": "", "settings": "access",

		"dc1/services": "services", "dc1/services/": "services", "dc2/services": "services?dc=dc2",
		"dc2/services?filter=we+b&status=critical&token=secret": "services?dc=dc2&q=we+b&status=bad",
		"dc1/services/web":                                  "services/web",
		"dc1/services/web/instances":                        "services/web",
		"dc2/services/web/topology":                         "services/web?dc=dc2",
		"dc1/services/web/tags?filter=x":                    "services/web",
		"dc1/services/a%2Fb%3F/instances":                   "services/a/b%3F",
		"dc1/services/web/n1/web-1":                         "services/web",
		"dc1/services/web/instances/n1/web-1":               instance,
		"dc1/services/web/instances/n1/web-1/health-checks": instance,
		"~default/dc1/services/web":                         "services/web",
		"_default/~default/dc2/nodes":                       "nodes?dc=dc2",

		"dc1/nodes": "nodes", "dc1/nodes?status=warning": "nodes?status=fair", "dc1/nodes/n.1": "nodes/n.1",
		"dc1/nodes/n1/health-checks": "nodes/n1", "dc2/nodes/n1/service-instances": "nodes/n1?dc=dc2", "dc1/nodes/n1/lock-sessions": "nodes/n1",

		"dc1/kv": "keys", "dc1/kv/": "keys", "dc1/kv/create": "keys", "dc1/kv/app/": "keys/app/", "dc1/kv/app/db": "keys/app/db/",
		"dc1/kv/app/create": "keys/app/", "dc1/kv/app/port/edit": "keys/app/port", "dc2/kv/a%2Fb%20c/edit": "keys/a/b%20c?dc=dc2",
		"dc1/kv/edit/edit": "keys/edit", "dc1/kv/edit": "keys/edit/", "dc1/kv/app/edit/": "keys/app/edit/", "dc1/kv/app//edit": "keys/app/",
		"dc1/kv/a//b/edit": "keys/a//b", "dc1/kv/a/%2E%2E/edit": "keys?name=a%2F..", "dc1/kv/100%25/edit": "keys/100%25",

		"dc1/acls": "access", "dc1/acls/tokens": "access/tokens", "dc2/acls/policies/p1": "access/policies/p1?dc=dc2",
		"dc1/acls/roles/create": "access/roles?new=", "dc1/acls/auth-methods/m/binding-rules": "access", "dc1/acls/a-legacy-secret": "access",
	} {
		w := ask(u, near, "GET", from, nil, nil)
		if got := w.Header().Get("Location"); w.Code != http.StatusFound || got != "/ui/"+to {
			t.Errorf("%s: %d to %q, want /ui/%s", from, w.Code, got, to)
		}
	}
	for _, request := range []string{
		"GET nonsense", "GET dc1/nonsense", "GET ~team/dc1/services", "GET /services", "GET v1/kv/", "POST dc1/kv/a/edit",
	} {
		method, path, _ := strings.Cut(request, " ")
		if w := ask(u, near, method, path, nil, nil); w.Code != http.StatusNotFound {
			t.Errorf("%s: %d", request, w.Code)
		}
	}
}

// No address leads out of the pages, also if they are at the top of the site.
func TestNoRedirectToAnotherSite(t *testing.T) {
	u, _ := pagesOf(t, nil)
	hostile := []string{"", "example.com", "/example.com", "%2F%2Fexample.com", "%5Cexample.com", "%2E%2E", "%09", "%0D%0AX:", "https:%2F%2Fx"}
	redirects := 0
	for _, u.cfg.Path = range []string{"/", "/ui/"} {
		for _, section := range []string{"", "overview", "services", "nodes", "kv", "acls/tokens", "intentions"} {
			for _, dc := range hostile {
				for _, name := range hostile {
					from := u.cfg.Path + dc + "/" + section + "/" + name + "/edit"
					to := u.fromConsul(u.visit(httptest.NewRequest("GET", "http://agent"+from, nil)))
					if to == "" {
						continue
					}
					redirects++
					at, err := url.Parse(to)
					staysHere := err == nil && at.Host == "" && at.Scheme == "" && strings.HasPrefix(to, u.cfg.Path)
					if !staysHere || strings.ContainsAny(to, "\\\t\r\n") || strings.HasPrefix(to, "//") || strings.Contains(at.Path, "/..") {
						t.Errorf("%s leads to %q", from, to)
					}
				}
			}
		}
	}
	if redirects == 0 {
		t.Error("no address was translated")
	}
}

func TestTheNamedInstanceComesFirst(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/health/service/web": `[
		{"Node": {"Node": "n1"}, "Service": {"ID": "broken"}, "Checks": [{"Status": "critical"}]},
		{"Node": {"Node": "n2"}, "Service": {"ID": "meant"}}]`})
	to := ask(u, near, "GET", "dc1/services/web/instances/n2/meant/health-checks", nil, nil).Header().Get("Location")
	got := captured(ask(u, near, "GET", strings.TrimPrefix(to, "/ui/"), nil, nil), `<details class="instance" ([^>]*)>`)
	if want := []string{`id="instance-n2/meant" open`, `id="instance-n1/broken"`}; !slices.Equal(got, want) {
		t.Errorf("the instances are %q, want %q", got, want)
	}
}
