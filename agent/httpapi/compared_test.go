package httpapi

import (
	"net/http"
	"os"
	"regexp"
	"testing"

	"lictor/test/harness/routetable"
)

// The tables from which test/consul/routes generates its requests have each method of each route that Consul has, too.
func TestRoutesAreComparedWithConsul(t *testing.T) {
	t.Parallel()
	a, compared := new(API), map[string]bool{}
	router := a.newRouter()
	for _, name := range []string{"reads.txt", "writes.txt"} {
		table, err := os.ReadFile("../../test/consul/routes/testdata/" + name)
		must(t, err)
		for _, entry := range regexp.MustCompile(`(?m)^([A-Z]+) ([^\s{?]+)`).FindAllStringSubmatch(string(table), -1) {
			row := router.find(entry[2])
			if row == nil {
				t.Fatalf("%s: %s is no route", name, entry[0])
			}
			compared[entry[1]+" "+row.path] = true
		}
	}
	for _, row := range a.table() {
		for _, method := range row.methods {
			reason := routetable.Find(row.path).NotCompared
			wanted := reason == "" || reason == routetable.OnlyReads && method == http.MethodGet
			if route := method + " " + row.path; compared[route] != wanted {
				t.Errorf("%s needs either a request in test/consul/routes/testdata, or NotCompared in test/harness/routetable/rows.go", route)
			}
		}
	}
}
