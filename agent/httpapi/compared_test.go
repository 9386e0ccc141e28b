package httpapi

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// notCompared matches the routes that cannot be compared with Consul's.
var notCompared = regexp.MustCompile(`^(` + strings.Join([]string{
	// Only Lictor has these.
	`\w+ /v1/(authority|snapshot/backup|operator/(encryption|secure|evict|takeover|keyring/rotate)).*`,
	`\w+ /v1/(agent/encryption|health/failing|acl/(report|permitted|login/renew))`,
	// Only Consul Enterprise has these.
	`\w+ /v1/(operator/area|acl/oidc/).*`,
	// These only say that Lictor lacks the feature.
	`(PUT|POST|DELETE) /v1/(config|connect/intentions|connect/ca/configuration)/?`, `GET /v1/operator/features`,
	`GET /v1/(peerings|(ex|im)ported-services|health/ingress/|.*gateway.*)`,
}, "|") + `)$`)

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
			if route := method + " " + row.path; compared[route] == notCompared.MatchString(route) {
				t.Errorf("%s must be either in test/consul/routes/testdata or in notCompared", route)
			}
		}
	}
}
