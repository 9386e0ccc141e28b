package httpapi

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckBlocked(t *testing.T) {
	for entry, meant := range map[string]string{
		"/kv":                         "/v1/kv",
		"/V1/KV":                      "/v1/kv",
		"/v1//kv":                     "/v1/kv",
		"/v2/kv":                      "/v1/kv",
		"/v1/kvs/secret":              "/v1/kv/secret",
		"/v1/agent/leave/":            "/v1/agent/leave",
		"/v1/snapshots":               "/v1/snapshot",
		"/v1/agent/relaod":            "/v1/agent/reload",
		"/v1/agent/force_leave":       "/v1/agent/force-leave",
		"/v1/agent/service/register/": "/v1/agent/service/register",
	} {
		if _, err := CheckBlocked([]string{"/v1/txn", entry}, "/ui/"); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("block %q", meant)) {
			t.Errorf("%s: %v, want an error that names %s", entry, err, meant)
		}
	}
	right := []string{"", "/", "/v1", "/v1/agent/", "/v1/kv/App/", "/debug", "/ui", "/ui/keys"}
	for _, r := range new(API).table() {
		right = append(right, r.path, strings.TrimSuffix(r.path, "/"))
	}
	if warnings, err := CheckBlocked(right, "/ui/"); err != nil || len(warnings) > 0 {
		t.Errorf("%v, warnings %q", err, warnings)
	}
	// Each folder of a route blocks that route, even if the folder without its slash is another route.
	for _, r := range new(API).table() {
		for i, c := range r.path {
			if c != '/' {
				continue
			}
			if _, err := CheckBlocked([]string{r.path[:i+1]}, "/ui/"); err != nil {
				t.Error(err)
			}
		}
	}
	if warnings, _ := CheckBlocked([]string{"/v1/snapshot/"}, "/ui/"); !strings.Contains(fmt.Sprint(warnings), `leaves "/v1/snapshot" open`) {
		t.Errorf("warnings %q, want one about /v1/snapshot", warnings)
	}
	// A miss does no harm if another entry closes the route.
	if _, err := CheckBlocked([]string{"/v1/txn/", "/v1/txn", "/kv", "/v1/kv"}, "/ui/"); err != nil {
		t.Error(err)
	}
	// A file of Consul may block what only Consul serves.
	absent := strings.Fields(`/ui /v2 /v1/peering /v1/peerings /v1/namespaces /v1/partition /v1/discovery-chain /v1/exported-services
		/v1/acl/create /v1/acl/update /v1/acl/destroy /v1/acl/info /v1/acl/clone /v1/acl/list /v1/acl/rules/translate /v1/operator/license
		/v1/acl/rules /v1/acl/rules/ /v1/acl/rules/translate/ /v1/operator/feature/`)
	if _, err := CheckBlocked(absent, ""); err != nil {
		t.Error(err)
	}
	if warnings, _ := CheckBlocked(absent[:1], ""); len(warnings) != 1 {
		t.Errorf("warnings %q, want one", warnings)
	}
	if _, err := New(Config{Backend: struct{ Backend }{}, BlockEndpoints: []string{"/kv"}}); err == nil {
		t.Error("the API starts with an entry that misses its route")
	}
}
