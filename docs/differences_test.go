//go:build lint

package docs_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"lictor/agent/config"
)

const (
	differencesPage  = "reference/differences.md"      // what most users can notice
	smallDifferences = "../test/consul/differences.md" // all other rows
)

// unnoticed stands for the words of a row if a reason is about no difference that a user could rely on.
const unnoticed = ""

// rowOfReason has, for the beginning of each reason in test/consul, words of the row that explains it.
var rowOfReason = map[string]string{
	// The HTTP API.
	"a list of services does not reveal":               "`node:read` for a node of the service",
	"an agent says more about itself":                  "more about the agent",
	"a decision names the rule":                        "the rule in a decision",
	"no cache may keep a private key":                  "no cache may keep a private key",
	"each answer says what it is":                      "each answer names its type",
	"each text names its encoding":                     "its type and encoding",
	"the health of a local service has all":            "its checks and a reload",
	"only Lictor has this, and clients ignore it":      "Clients ignore them",
	"a reload says what it has changed":                "its checks and a reload",
	"an empty list is never null":                      "| an empty list |",
	"something that is no ID":                          "a text that is no ID",
	"an ID that is no UUID":                            "a text that is no ID",
	"a missing parameter is no fault":                  "a missing parameter",
	"an empty list of checks under one name":           "a session with checks under one name",
	"all paths of a query are one route":               "`Allow` for the paths of a prepared query",
	"any server may fill the cache":                    "any server may fill the cache",
	"a node is in the datacenter that stores it":       "the one that stores the node",
	"a query that finds nothing anywhere":              "a query that finds nothing anywhere",
	"Lictor has each setting under its key":            "`DebugConfig`",
	"Lictor does not have this setting":                "`DebugConfig`",
	"no known program reads this field":                "`DebugConfig`",
	"there is no service mesh, and Nomad":              "`ConnectEnabled` is always false",
	"TestDebugConfig compares it":                      unnoticed,
	"each agent has its own":                           unnoticed,
	"certificates are not in the cache":                "`X-Cache` and `Age` of certificates",
	"the leadership is transferred through":            "`transfer-leader`",
	"this route is for Consul's own web pages":         "/v1/internal/ui/services",
	"Lictor keeps config entries and intentions":       "changes of config entries and intentions",
	"if a transaction or a registration that would":    "a failed transaction or registration that would",
	"if the name and the ID of a node mean different":  "whose name and ID mean different nodes",
	"a transaction that wants the lock of another":     "a transaction that wants a lock that another",
	"Consul 1.7 drops the tagged addresses":            "`TaggedAddresses` of a service in a transaction",
	"weights without Passing":                          "`Weights` without `Passing`",
	"the service filter of an event":                   "matches the ID or the name",
	"the tag wan is the better source":                 "an address and the tag `wan`",
	"a check of a service that does not exist":         "a check of a service that does not exist",
	"Consul 1.7 and 1.8 skip this operation":           "1.7 and 1.8 skip it",
	"what an agent has measured depends on the moment": unnoticed,
	"each program has its version":                     unnoticed,
	"the field came with a later release":              unnoticed,
	"releases write in different ways":                 unnoticed,
	"it is the index of the answer":                    unnoticed,
	"agents of Lictor use these fields":                unnoticed,
	"the reply has the form of that to":                unnoticed,
	"the name ends with a random number":               unnoticed,
	"of two faults of a request":                       "a request with two faults",
	"no route ignores a namespace":                     "a request that names one of these",
	"a senseless part of a request":                    "a list in place of a duration",
	"the CA of Lictor has no such":                     "/v1/connect/ca/configuration",
	"the default namespace is the only one":            "`?ns=default`",
	"the names of datacenters, nodes and":              "capital letters in `?dc`",
	"a body may be written like a file":                "an empty duration in a body",
	"an unusual selection":                             "an empty `?source-type`",
	"a query for the mesh checks permissions":          "`/v1/health/connect` and `/v1/catalog/connect`",
	"all boolean parameters":                           "| a boolean parameter |",
	"a check without an interval":                      "whose definition has no interval",

	// Access control.
	"the stored form of a policy":                  "in the list of policies",
	"a caller gets no secret":                      "the secrets of an auth method",
	"the names of auth methods":                    "the name of an auth method",
	"a login that is refused":                      "a login with a bad credential",
	"a bad credential is the caller's fault":       "a login with a bad credential",
	"a token from a login gets a name":             "the name of a token from a login",
	"a policy that stands for an identity":         "a policy that stands for an identity",
	"the agent refuses an unknown token before":    "`?cached` with an unknown token",
	"without access control, nobody has the right": "the token of a query",
	"a caller who may read neither a query":        "neither it nor its service",
	"Lictor does not tell that a query exists":     "neither it nor its service",
	"in Lictor, node:write permits a new result":   "a new status or output for an existing check",
	"to replace an object":                         "CVE-2026-115804",
	"for an object that does not exist":            "the right for some object of its kind",
	"with access control, Consul reports an error": "removing an object that does not exist",
	"a transaction does not tell whether":          "`get` in a transaction",
	"a registration of nothing but a node":         "registering nothing but a node",
	"Lictor shows the check of a service only":     "the check of a service in a transaction",
	"in Lictor, a prepared query without a name":   "needs the right for its session",
	"who knows the ID of a query without a name":   "have it explained",
	"on this path, Consul 1.7 and 1.8 look for":    "by the ID of a service",

	// TLS.
	"whoever has any certificate of the CA and reaches": "a server whose certificate lacks",
	"without verify_server_hostname too":                "a server with the certificate of a client",
	"a server that verifies less":                       "a new server without `verify_incoming`",
	"a certificate that the server's own CAs":           "that its own CAs do not verify",
	"a file that is lost or cut short":                  "a reload that turns a protection off",
	"Lictor keeps the files that work":                  "a reload with files with which connections would fail",
	"Lictor sends an intermediate CA":                   "an intermediate CA that is only in `ca_file`",
	"Lictor presents its old certificate":               "a reload with a certificate that is not valid yet",
	"without verify_outgoing, Lictor calls again":       "calls again with TLS",
	"a client that prefers its file":                    "`auto_encrypt` beside a `cert_file`",

	// Checks.
	"Consul does not notice that a program hangs": "a page that hangs after its header",
	"after a redirect to another host or port":    "a redirect to another host or port",
	"Lictor sends the method in capital letters":  "in capital letters",
	"for the alias of a node without checks":      "the alias of a node without checks",

	// Filters. reference/filters.md lists what only Lictor accepts.
	"a filter can name more of the fields":    "with undocumented fields",
	"a text can be tested with is empty":      "`is empty` on a text",
	"Consul closes the connection if one of":  unnoticed,
	"Consul notices an invalid selector here": unnoticed,

	// DNS.
	"a name above others exists":                     "names above others",
	"a name with SRV records exists":                 "types other than SRV",
	"an answer without data has the SOA record":      "no data for a node or `addr`",
	"Consul answers a question for the TXT records":  "TXT question for a service",
	"a service that has instances with IP addresses": "a service with IP addresses and a host name",
	"a node with a host name is an alias":            "a node with a host name",
	"an alias is one also for the types":             "SOA or NS question for an alias",
	"Consul follows an alias to addresses":           "looked up with the type of the question",
	"for these types, Consul does not look whether":  "a name in an unknown datacenter",
	"Consul has the SOA and NS records of the zone":  "a name in an unknown datacenter",
	"the SOA record of the zone has no place":        "SOA question for the name of an address",
	"behind a host name":                             "TTL of records behind a host name",
}

func readDifferences(t *testing.T, file string) string {
	t.Helper()
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// A reason for which the tests with Consul accept a difference has a row in one of the two files.
func TestDifferencesHaveAllReasons(t *testing.T) {
	rows := readDifferences(t, differencesPage) + readDifferences(t, smallDifferences)
	used := map[string]bool{}
	for _, why := range lastingReasons(t) {
		covered := false
		for beginning := range rowOfReason {
			if strings.HasPrefix(why, beginning) {
				covered, used[beginning] = true, true
			}
		}
		if !covered {
			t.Errorf("describe this in %s or %s, and add it to rowOfReason: %s", differencesPage, smallDifferences, why)
		}
	}
	for beginning, words := range rowOfReason {
		if !used[beginning] {
			t.Errorf("no test has the reason %q: remove it from rowOfReason, and remove its row", beginning)
		}
		if !strings.Contains(rows, words) {
			t.Errorf("neither %s nor %s has %q", differencesPage, smallDifferences, words)
		}
	}
}

// Each setting that a takeover compares stands in the section that says whether it stops one.
func TestDifferencesHaveAllSettings(t *testing.T) {
	page := readDifferences(t, differencesPage)
	for _, d := range config.KnownDifferences() {
		heading := map[bool]string{true: "## Settings that stop a takeover", false: "## Other settings"}[d.Stops()]
		_, section, _ := strings.Cut(page, heading)
		if section, _, _ = strings.Cut(section, "\n## "); !strings.Contains(section, "`"+d.Key) {
			t.Errorf("%s lacks %s below %q", differencesPage, d.Key, heading)
		}
	}
}

// lastingReasons returns the texts of the reasons in test/consul that hold for every release of Consul. Test files cannot be
// imported, so it reads their source: the field Why of each literal without the field Before.
func lastingReasons(t *testing.T) (reasons []string) {
	t.Helper()
	constants := map[string]string{}
	var named []string
	visit := func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CompositeLit:
			fields := fieldsOf(n)
			if name, isNamed := fields["Why"].(*ast.Ident); isNamed && fields["Before"] == nil {
				named = append(named, name.Name)
			} else if fields["Before"] == nil {
				reasons = append(reasons, firstText(fields["Why"]))
			}
		case *ast.ValueSpec:
			if len(n.Values) == 1 {
				constants[n.Names[0].Name] = firstText(n.Values[0])
			}
		}
		return true
	}
	err := filepath.WalkDir("../test/consul", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || filepath.Base(path) == "judge_test.go" { // its reasons are made up
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err == nil {
			ast.Inspect(file, visit)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range named {
		reasons = append(reasons, constants[name])
	}
	return slices.DeleteFunc(reasons, func(why string) bool { return why == "" })
}

func fieldsOf(literal *ast.CompositeLit) map[string]ast.Expr {
	fields := map[string]ast.Expr{}
	for _, element := range literal.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok {
			if name, ok := pair.Key.(*ast.Ident); ok {
				fields[name.Name] = pair.Value
			}
		}
	}
	return fields
}

// firstText returns the string with which an expression begins, or "".
func firstText(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return firstText(e.X)
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value) // "" for a number
		return text
	}
	return ""
}
