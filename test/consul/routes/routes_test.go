// Package routes sends each route of the HTTP API to Consul and to Lictor, with each parameter of Consul's documentation, and compares the
// answers. The requests are generated from the tables in testdata. A test in agent/httpapi checks that the tables have all routes.
package routes

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/consul/access"
	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(2)
	os.Exit(harness.Main(m))
}

// The reads go to a cluster without data, and again after data.txt has filled it. The writes come last.
func TestRoutes(t *testing.T) {
	release := consul.Find(t)
	config, bearer := access.Kubernetes(t)
	logins := strings.NewReplacer("<kubernetes>", asJSON(config), "<bearer>", bearer)
	for name, controlled := range map[string]bool{"open": false, "access control": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var steps []consul.Step
			add := func(name, script string) {
				steps = append(steps, consul.ParseScript(t, release, name, logins.Replace(script))...)
			}
			var tokens []string // beside the management token
			if controlled {
				add("weak.txt", readFile(t, "weak.txt"))
				tokens = []string{"<weak>", "unknown", ""}
			}
			reads, writes := readTable(t, release, "reads.txt"), readTable(t, release, "writes.txt")
			for _, r := range reads {
				if !r.onlyFilled {
					add("without data, "+r.place, r.script(r.plainRequests(), tokens))
				}
			}
			add("data.txt", readFile(t, "data.txt"))
			for _, r := range append(reads, writes...) {
				add(r.place, r.script(r.plainRequests(), tokens))
				if refusesAll := !controlled && strings.HasPrefix(r.paths[0], "/v1/acl/"); !refusesAll {
					add(r.place, r.script(r.parameterRequests(), tokens)+r.script(r.fieldRequests(t), nil))
				}
			}
			consul.ComparePairs(t, release, controlled, steps, reasons)
		})
	}
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	harness.Must(t, err)
	return string(b)
}

// asJSON returns v as JSON, in which placeholders such as <server> stay as they are.
func asJSON(v any) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.Encode(v) // v has only maps, lists and single values
	return strings.TrimSpace(b.String())
}
