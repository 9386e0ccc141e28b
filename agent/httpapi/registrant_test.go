package httpapi

import (
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"lictor/agent/acl"
)

// newRegistered returns an agent with the service "café-k" with the name db and a check with the same ID, and the check
// "disk-k" of the node.
func newRegistered(t *testing.T) *fake {
	t.Helper()
	f := controlled(t, 1)
	f.addService("café-k", "db")
	f.addCheck("café-k", "café-k")
	f.addCheck("disk-k", "")
	f.holder("web", exact(acl.Service, "web", acl.Write))
	f.holder("db", exact(acl.Service, "db", acl.Write))
	return f
}

// The servers take two IDs that differ in case for one. Otherwise whoever may register one service could
// replace and remove all others.
func TestRightsForIDsInAnotherCase(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		service, check string
		same           bool // as "café-k" and "disk-k"
	}{
		"as registered":      {"café-k", "disk-k", true},
		"upper case":         {"CAFÉ-K", "DISK-K", true},
		"a Kelvin sign":      {"café-\u212a", "disk-\u212a", true},
		"a space before":     {" café-k", " disk-k", false},
		"a space after":      {"café-k ", "disk-k ", false},
		"a decomposed é":     {"cafe\u0301-k", "disk-\u006b\u0301", false},
		"nothing, or a name": {"", "", false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRegistered(t)
			_, addr := serve(t, Config{Backend: r}, false)
			own := `{"Name":"web"}`
			if resp := do(t, "PUT", "http://"+addr+"/v1/agent/service/register", own, "X-Consul-Token", "web"); resp.StatusCode != http.StatusOK {
				t.Fatalf("its own service: %d", resp.StatusCode)
			}
			quoted := func(s string) string { b, _ := json.Marshal(s); return string(b) }
			service, check := url.PathEscape(tc.service), url.PathEscape(tc.check)
			for _, req := range []struct {
				path, body string
				created    bool // it is permitted if nothing is replaced
			}{
				{"service/register", `{"Name":"web","ID":` + quoted(tc.service) + `}`, true},
				{"service/register", `{"Name":"web","Check":{"TTL":"1m","CheckID":` + quoted(tc.service) + `}}`, true},
				{"service/register?replace-existing-checks", `{"Name":"web","Check":{"TTL":"1m","CheckID":` + quoted(tc.check) + `}}`, true},
				{"check/register", `{"Name":"x","TTL":"1m","ServiceID":"WEB","ID":` + quoted(tc.check) + `}`, true},
				{"check/pass/" + check, "", false},
				{"check/update/" + check, `{"Status":"critical"}`, false},
				{"check/deregister/" + check, "", false},
				{"check/deregister/" + service, "", false},
				{"service/maintenance/" + service + "?enable=true", "", false},
				{"service/deregister/" + service, "", false},
			} {
				resp := do(t, "PUT", "http://"+addr+"/v1/agent/"+req.path, req.body, "X-Consul-Token", "web")
				body, _ := io.ReadAll(resp.Body)
				want := http.StatusOK
				switch {
				case tc.same:
					want = http.StatusForbidden
				case tc.service == "" && !req.created: // the path lacks the ID
					want = http.StatusBadRequest
				case req.path == "check/deregister/"+service: // replace-existing-checks has removed it
					want = http.StatusNotFound
				}
				if resp.StatusCode != want {
					t.Errorf("%s %s: %d %s", req.path, req.body, resp.StatusCode, body)
				}
			}
			if s, _ := r.reg.Service("café-k"); s == nil || s.ID != "café-k" || s.Service != "db" {
				t.Errorf("the service of somebody else is %+v", s)
			}
			for _, id := range []string{"café-k", "disk-k"} {
				if c, _ := r.reg.Check(id); c == nil || c.CheckID != id || c.Status != "passing" {
					t.Errorf("the check of somebody else is %+v", c)
				}
			}
		})
	}
}

// Programs may write an ID in any case. They see it as it was registered.
func TestIDsInAnyCase(t *testing.T) {
	t.Parallel()
	r := newRegistered(t)
	_, addr := serve(t, Config{Backend: r}, false)
	for _, tc := range []struct{ request, body, answer string }{
		{"GET service/CAF%C3%89-K", "", `"ID":"café-k"`},
		{"GET health/service/id/CAF%C3%89-K", "", `"CheckID":"café-k"`},
		{"GET health/service/name/DB", "", `"CheckID":"café-k"`},
		{"PUT check/warn/CAF%C3%89-K", "", ""},
		{"PUT service/maintenance/CAF%C3%89-K?enable=true", "", ""},
		{"GET health/service/id/CAF%C3%89-K", "", `"AggregatedStatus":"maintenance"`},
		{"PUT service/maintenance/Caf%C3%A9-K?enable=false", "", ""},
		{"GET health/service/id/CAF%C3%89-K", "", `"AggregatedStatus":"warning"`},
		{"PUT check/register", `{"Name":"c","ServiceID":"CAFÉ-K","TTL":"1m"}`, ""},
		{"GET checks", "", `"ServiceID":"café-k"`},
		{"PUT check/deregister/C", "", ""},
		{"PUT service/register", `{"ID":"CAFÉ-K","Name":"db"}`, ""},
		{"GET services", "", `{"CAFÉ-K":{"ID":"CAFÉ-K",`},
		{"GET health/service/id/caf%C3%A9-k", "", `"ServiceID":"CAFÉ-K"`},
		{"PUT service/deregister/caf%C3%A9-k", "", ""},
		{"GET services", "", `{}`},
	} {
		method, path, _ := strings.Cut(tc.request, " ")
		resp := do(t, method, "http://"+addr+"/v1/agent/"+path, tc.body, "X-Consul-Token", "db")
		body, _ := io.ReadAll(resp.Body)
		if resp.StatusCode >= 400 && !strings.Contains(path, "health/") || !strings.Contains(string(body), tc.answer) {
			t.Errorf("%s %s: %d %s, want %s", tc.request, tc.body, resp.StatusCode, body, tc.answer)
		}
	}
}
