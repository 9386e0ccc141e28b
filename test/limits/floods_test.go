package limits

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/test/harness"
)

// flood is a request that is within the limits for its size, and costs an agent much more than that size.
type flood struct {
	name, request, header, body string
	status                      int // of the answer, unless the agent has no memory for the request
}

func floods() []flood {
	filter := func(text string) string { return "?filter=" + url.QueryEscape(text) }
	list := func(element string, bytes int) string {
		return "[" + strings.Repeat(element+",", bytes/(len(element)+1)) + element + "]"
	}
	var lines strings.Builder
	for i := range 125_000 {
		fmt.Fprintf(&lines, "%x:\r\n", i)
	}
	const form = "Content-Type: application/x-www-form-urlencoded\r\n"
	template := fmt.Sprintf(`{"Name":"a","Service":{"Service":"a"},"Template":{"Type":"name_prefix_match","Regexp":%q}}`,
		"(?i)"+strings.Repeat(`[B-\x{1e942}]`, 64)+"(") // a server that parses this answers 500
	return []flood{
		{"open parentheses", "GET /v1/catalog/nodes" + filter(strings.Repeat("(", 20_000)), "", "", 400},
		{"a short filter that backtracks", "GET /v1/health/failing" + filter(strings.Repeat("(", 30)+"a"), "", "", 400},
		{"repetitions", "GET /v1/agent/services" + filter("ID matches `"+strings.Repeat("a{1000}", 8)+"`"), "", "", 200},
		{"a template", "POST /v1/query", "", template, 403},
		{"an event", "PUT /v1/event/fire/e?node=" + url.QueryEscape(strings.Repeat(`\pL`, 64)+"("), "", "", 403},
		{"rules", "PUT /v1/acl/policy", "", `{"Name":"a","Rules":"` + strings.Repeat("a ", 20_000) + `{}"}`, 403},
		{"a selector", "PUT /v1/acl/binding-rule", "", `{"AuthMethod":"jwt","Selector":"` + strings.Repeat("(", 30) + `"}`, 403},
		{"a deep body", "PUT /v1/txn", "", enclosed("[", "", "]", 9999), 400},
		{"empty checks", "PUT /v1/catalog/register", "", `{"Node":"a","Address":"a","Checks":` + list("{}", 100_000) + "}", 403},
		{"fewer empty checks", "PUT /v1/catalog/register", "", `{"Node":"a","Address":"a","Checks":` + list("{}", 7000) + "}", 413},
		{"wrong elements", "PUT /v1/agent/service/register", "", `{"Name":"a","Tags":` + list("1", 100_000) + "}", 403},
		{"lines of a header", "GET /v1/catalog/nodes?index=99999&wait=1s", lines.String(), "", 200},
		{"parts of a path", "GET /v1/kv/" + strings.Repeat("/", 1_000_000), "", "", 301},
		{"a search", "GET /ui/nodes?q=" + strings.Repeat("<", 1_000_000), "", "", 200},
		{"folders of a key", "GET /ui/keys/" + strings.Repeat("a/", 2000), "", "", 200},
		{"a form", "POST /ui/access/policies", form, "Name=a&Rules=" + strings.Repeat(`"`, 500_000), 403},
	}
}

// TestFloods sends each flood to the client without a token, as often at once as one address may. Meanwhile, other callers write, and
// none of them may fail.
func TestFloods(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := startCluster(t, setup{memory: 512 << 20, everyPath: true})
	const callersAtOnce = 200
	harness.Must(t, entrance{agent: c.client}.send("PUT", "agent/token/agent", object{"Token": rootToken}))
	harness.Must(t, entrance{agent: c.client}.send("PUT", "agent/token/default", object{"Token": ""}))
	stopWriters := c.startHonestWriters()
	defer stopWriters()
	for i, f := range floods() {
		c.run(f.name, func() {
			text := fmt.Appendf(nil, "%s HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: %d\r\n\r\n%s", f.request, f.header, len(f.body), f.body)
			if got := c.responseTo(210+i, text); got.status != f.status {
				c.t.Fatalf("one request gets %d %.300q, want the status %d", got.status, got.body, f.status)
			}
			responses := make([]response, callersAtOnce)
			var callers sync.WaitGroup
			for n := range responses {
				callers.Go(func() { responses[n] = c.responseTo(210+i, text) })
			}
			callers.Wait()
			allowed := []int{f.status, http.StatusTooManyRequests}
			if hasLargeHeader := len(text)-len(f.body) > 64<<10; hasLargeHeader { // without memory, the agent stops reading it
				allowed = append(allowed, 0, http.StatusBadRequest)
			}
			wrong := slices.DeleteFunc(responses, func(r response) bool { return slices.Contains(allowed, r.status) })
			if len(wrong) == 0 {
				return
			}
			c.t.Errorf("%d requests get a response such as %d %.300q, want a status in %v", len(wrong), wrong[0].status, wrong[0].body, allowed)
		})
	}
	stopWriters()
	c.checkConnectionsStayedOpen()
}

// response is zero if the agent has not answered.
type response struct {
	status int
	body   string // its beginning
}

// responseTo sends a request to the client from the address with the number from.
func (c *cluster) responseTo(from int, request []byte) response {
	conn, err := c.origin.dialer(from)(c.t.Context(), "tcp", c.client.Addr(harness.HTTPPort))
	if err != nil {
		return response{}
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(3 * harness.Patience)) // the requests of a flood take turns
	conn.Write(request)                                    // the agent may refuse before it has read all
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return response{}
	}
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
	io.Copy(io.Discard, resp.Body)
	return response{resp.StatusCode, string(body)}
}

// costlyRequests returns requests that are within the limits for their size, and that would take much memory or end a
// connection.
func (c *cluster) costlyRequests() map[string]func() error {
	requests := map[string]func() error{}
	add := func(what string, trials paths) {
		for name, try := range trials {
			requests[what+", "+name] = func() error { return try(0) }
		}
	}
	for what, text := range map[string]string{
		"open parentheses": strings.Repeat("(", 32_000),
		"negations":        strings.Repeat("not ", 8000) + "%s == a",
		"collections":      strings.Repeat("any a as b {", 2600),
		"repetitions":      "%s matches `" + strings.Repeat("a{1000}", 3000) + "`",
		"Unicode classes":  "%s matches `" + strings.Repeat(`\pL`, 2000) + "`",
	} {
		expression := func(selector string, _ int) string { return strings.Replace(text, "%s", selector, 1) }
		add(what, joined(c.filters(expression), c.selectors(expression)))
	}
	add("a deep token", c.logins(func(int) string {
		return base64.RawURLEncoding.EncodeToString([]byte(enclosed("[", "", "]", 6000))) + ".e30.AA"
	}))
	add("a deep body", c.overHTTP("txn", func(api entrance, _ int) error { return api.send("PUT", "txn", enclosed("[", "", "]", 9999)) }))
	add("deep settings", c.overRPC("Catalog.Register", func(int) object {
		return object{"Service": object{"Proxy": object{"Config": nestedMaps(40)}}}
	}))
	// Each of these checks is short as JSON, and has dozens of fields on the way to the next server.
	checks := slices.Repeat([]object{{"Name": "c"}}, 2500)
	add("many checks", joined(
		c.overHTTP("API", func(api entrance, _ int) error {
			return api.send("PUT", "catalog/register", object{"Node": "external", "Address": "10.0.0.1", "Checks": checks})
		}),
		c.overRPC("Catalog.Register", func(int) object { return object{"Node": "external", "Address": "10.0.0.1", "Checks": checks} }),
	))
	return requests
}
