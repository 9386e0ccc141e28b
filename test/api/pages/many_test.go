package pages

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"lictor/test/harness"
)

// This file searches, sorts and edits in a cluster with 200 services and 2,000 keys.

var longTag = "traefik.http.routers.shop.rule=Host(`shop.example.com`)&&PathPrefix(`/" + strings.Repeat("checkout_", 20) + "`)"

// settings is JSON with a line that is wider than any screen.
var settings = `{
  "title": "Grüße 😀",
  "motd": "` + strings.Repeat("The shop is closed on Sunday. ", 9) + `",
  "workers": 8,
	"regions": ["eu-central-1", "us-east-1"]
}
`

// crowded starts a server with 200 services besides its own, and 2,000 keys. The service shop has 30 instances.
func crowded(t *testing.T) *harness.Agent {
	t.Helper()
	harness.Long(t)
	c := cluster(t)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	var ops []keys
	add := func(name, id string, number int, status string, tags ...string) {
		node := fmt.Sprintf("node-%02d", number%30)
		ops = append(ops,
			keys{"Node": keys{"Verb": "set", "Node": keys{"Node": node, "Address": fmt.Sprint("10.0.3.", 10+number%30)}}},
			keys{"Service": keys{"Verb": "set", "Node": node,
				"Service": keys{"ID": id, "Service": name, "Port": 8080, "Tags": tags, "Meta": keys{"team": "team of " + id}}}},
			setCheck(node, id, status, map[bool]string{true: "200 OK", false: "dial tcp 10.0.3.17:8080: connect: connection refused"}[status == "passing"]))
	}
	status := func(number int) string {
		if number%50 == 7 {
			return []string{"critical", "warning"}[number/50%2]
		}
		return "passing"
	}
	for i := range 199 {
		name, tags := fmt.Sprintf("%s-%03d", []string{"billing-api", "mail-worker", "search-index"}[i%3], i), []string{"v1", "blue"}
		switch i {
		case 3:
			name += "-generated_from_the_branch_and_the_region_eu_central_1"
		case 6:
			for n := range 20 {
				tags = append(tags, fmt.Sprint("feature-", n))
			}
		}
		add(name, name, i, status(i), tags...)
	}
	for i := range 30 {
		id := fmt.Sprintf("shop-%02d", i)
		if i == 2 {
			id = "_nomad-task-8f2c1d9e-4b7a-11ee-be56-0242ac120002-group-shop-http"
		}
		add("shop", id, i, status(i), longTag, "v2")
	}
	for i := range 1000 {
		ops = append(ops, keys{"KV": keys{"Verb": "set", "Key": fmt.Sprintf("flags/feature-%03d", i)}},
			keys{"KV": keys{"Verb": "set", "Key": fmt.Sprintf("config/team-%d/app-%02d/%s", i%10, i/10, []string{"port", "replicas", "timeout"}[i%3])}})
	}
	ops = append(ops, keys{"KV": keys{"Verb": "set", "Key": "config/shop", "Value": []byte(settings)}})
	for part := range slices.Chunk(ops, 120) {
		put(t, a, "/v1/txn", part)
	}
	return a
}

// setCheck returns the operation of a transaction that sets the check of an instance.
func setCheck(node, id, status, output string) keys {
	return keys{"Check": keys{"Verb": "set",
		"Check": keys{"Node": node, "CheckID": id, "ServiceID": id, "Name": "answers", "Status": status, "Output": output}}}
}

// holds waits until an expression in JavaScript is true.
func (b *browser) holds(expression string) {
	b.t.Helper()
	poll(b.t, expression, func() error {
		ctx, cancel := b.patient()
		defer cancel()
		// An evaluation fails while the browser goes from one page to the next.
		if ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool](expression)); err != nil || !ok {
			shown, _ := b.text()
			return fmt.Errorf("it is false (error: %v). The page says:\n%.1000s", err, shown)
		}
		return nil
	})
}

// withoutJavaScript keeps pages from running their scripts. Those of the test still run.
func (b *browser) withoutJavaScript() {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
	must(b.t, err)
}

// The subtests run in turn, because each counts what the others change.
func TestManyServicesAndKeys(t *testing.T) {
	t.Parallel()
	a := crowded(t)
	t.Run("layout", func(t *testing.T) { crowdedLayout(t, a) })
	t.Run("searching keys", func(t *testing.T) { searchingKeys(t, a) })
	t.Run("sorting services", func(t *testing.T) { sortingServices(t, a) })
	t.Run("opening instances", func(t *testing.T) { openingInstances(t, a) })
	t.Run("line numbers", func(t *testing.T) { lineNumbers(t, a) })
	t.Run("broken JSON", func(t *testing.T) { brokenJSON(t, a, true) })
	t.Run("broken JSON without JavaScript", func(t *testing.T) { brokenJSON(t, a, false) })
}

// crowdedPages has a page of each kind, for the data of crowded.
var crowdedPages = []string{"services", "services?q=sh&sort=name", "services/shop", "services/shop?node=node-07&instance=shop-07",
	"keys/flags/", "keys?q=team-3+port", "keys/config/?q=nothing", "keys/config/shop"}

func crowdedLayout(t *testing.T, a *harness.Agent) {
	b := open(t, a)
	for _, width := range []int64{360, 700, 1280} {
		b.do(chromedp.EmulateViewport(width, 800))
		for _, page := range crowdedPages {
			b.visit(page)
			if !eval[bool](b, `[document.documentElement, ...document.querySelectorAll(".card")].every((e) => e.scrollWidth <= e.clientWidth)`) {
				t.Errorf("/ui/%s is wider than %d pixels", page, width)
			}
		}
		b.visit("services")
		if lines := eval[int](b, css(`a[href$=search-index-107]`)+`.getClientRects().length`); lines != 1 {
			t.Errorf("at %d pixels, a short name takes %d lines", width, lines)
		}
	}
	b.visit("services/shop")
	if height := eval[int](b, `Math.max(...[...document.querySelectorAll(".instance")].map((e) => e.offsetHeight))`); height < 20 || height > 45 {
		t.Errorf("the tallest instance takes %d pixels, want one line", height)
	}
}

func searchingKeys(t *testing.T, a *harness.Agent) {
	b := open(t, a)
	b.visit("keys/flags/?page=2")
	b.write(`input[type=search]`, "-777")
	b.reads("1 of 1000 keys", "feature-777")
	put(t, a, "/v1/kv/flags/old/deep/feature-777", nil) // the list of the folder's entries changes
	b.reads("old/deep/feature-777")
	put(t, a, "/v1/kv/flags/old/deep/other-777", nil) // here it does not
	b.click("old/deep/other-777")
	b.reads("flags/old/deep/other-777", "download")
	eval[bool](b, `history.back(), true`)
	b.reads("3 of 1002 keys")
	b.write(`input[type=search]`, kb.End+strings.Repeat(kb.Backspace, 4))
	b.reads("1001 entries", "Delete this folder")

	b.withoutJavaScript()
	b.visit("keys/config/")
	b.fill(`input[type=search]`, "PORT")
	b.click("Search")
	b.reads("334 of 1001 keys", "team-0/app-00/port")
	b.click("Next")
	b.reads("334 of 1001 keys", "team-9/app-99/port")
}

func TestKeySearchRespectsACLs(t *testing.T) {
	t.Parallel()
	a := guarded(t)
	someRights(t, a)
	put(t, a, "/v1/kv/app/db/password", nil)
	put(t, a, "/v1/kv/bank/password", nil)
	const secret = "33333333-cccc-4ccc-8ccc-333333333333"
	put(t, a, "/v1/acl/token", keys{"SecretID": secret, "Policies": []keys{{"Name": "app-keys"}}})
	logIn(t, a, rootToken).reads("keys?q=password", nil, "2 of 3 keys", "bank/password")
	page := logIn(t, a, secret).reads("keys?q=password", nil, "1 of 1 key", "app/db/password", "does not have permission to view everything")
	if strings.Contains(page, "bank") {
		t.Errorf("the search shows a key that the token may not read:\n%s", page)
	}
}

func sortingServices(t *testing.T, a *harness.Agent) {
	b := open(t, a)
	beginsWith := func(name string) {
		t.Helper()
		b.holds(fmt.Sprintf(`%s?.innerText === %q`, css(".services tbody a"), name))
	}
	b.do(chromedp.EmulateViewport(360, 740)) // the headings must be within reach on a phone, too
	b.visit("services")
	b.holds(css(".services th a") + `.getBoundingClientRect().left > 0`)
	beginsWith("mail-worker-007")
	b.click("Name")
	beginsWith("billing-api-000")
	b.click("Name")
	beginsWith("shop")
	b.click("Next")
	beginsWith("billing-api-000")
	b.write(`input[type=search]`, "mail")
	beginsWith("mail-worker-196")
	put(t, a, "/v1/agent/service/register", keys{"Name": "mail-zone"})
	beginsWith("mail-zone")
	b.click("State")
	beginsWith("mail-worker-007")
	b.reads("67 of 202")
}

func openingInstances(t *testing.T, a *harness.Agent) {
	b := open(t, a)
	const row = `document.getElementById("instance-node-20/shop-20")`
	b.visit("services/shop?node=node-07&instance=shop-07")
	b.reads("team of shop-07")
	b.gone("team of shop-20")
	b.do(use(css(".instance[open] summary"), "e.click()"), use(row+".firstElementChild", "e.focus()"), chromedp.KeyEvent(kb.Enter))
	b.reads("team of shop-20", longTag)

	// The open instance gets news and moves up, and the one that the visitor has closed stays closed.
	put(t, a, "/v1/txn", []keys{setCheck("node-20", "shop-20", "critical", "out of memory\nsince the deployment")})
	b.reads("2 of 30 instances", "since the deployment")
	b.holds(`document.querySelectorAll(".instance")[1] === ` + row + ` && document.activeElement.parentNode === ` + row)
	b.gone("team of shop-07")
	put(t, a, "/v1/catalog/deregister", keys{"Node": "node-20", "ServiceID": "shop-20"})
	eval[bool](b, `document.activeElement.blur(), true`)
	b.reads("1 of 29 instances")
	put(t, a, "/v1/catalog/register", keys{"Node": "node-20", "SkipNodeUpdate": true,
		"Service": keys{"ID": "shop-20", "Service": "shop", "Meta": keys{"state": "restarted"}}})
	b.reads("restarted")
}

func lineNumbers(t *testing.T, a *harness.Agent) {
	b := open(t, a)
	// Each number stands beside its line if the copy behind the text area has the same lines, and wraps them in the same way.
	const aligned = `(() => {
		const field = document.querySelector("textarea"), lines = [...document.querySelectorAll(".numbers div")];
		const probe = field.cloneNode();
		probe.style.cssText = "position: absolute; field-sizing: fixed; min-height: 0; height: 0; overflow: hidden; width:" + field.offsetWidth + "px";
		field.before(probe);
		const padding = 2 * parseFloat(getComputedStyle(field).paddingTop);
		const height = lines.at(-1).getBoundingClientRect().bottom - lines[0].getBoundingClientRect().top;
		const sameHeight = Math.abs(probe.scrollHeight - padding - height) < 3;
		probe.remove();
		return sameHeight && field.scrollHeight <= field.clientHeight && lines.map((e) => e.textContent).join("\n") === field.value;
	})()`
	for _, width := range []int64{1280, 360} {
		b.do(chromedp.EmulateViewport(width, 800))
		b.visit("keys/config/shop")
		b.holds(aligned)
		b.write(`textarea`, strings.Repeat("<b>\r", 40))
		b.holds(aligned + ` && document.querySelectorAll(".numbers div").length === 47`)
		b.write(`textarea`, strings.Repeat(kb.Backspace, 8))
		b.holds(aligned + ` && document.querySelectorAll(".numbers div").length === 45`)
	}
	b.visit("keys/config/")
	b.write(`textarea`, "a\rb")
	b.holds(aligned)
	b.click("Services")
	eval[bool](b, `history.back(), true`)
	b.reads("New key")
	b.holds(aligned)
}

func brokenJSON(t *testing.T, a *harness.Agent, withScript bool) {
	b := open(t, a)
	if !withScript {
		b.withoutJavaScript()
	}
	folder := fmt.Sprintf("json-%t/", withScript)
	store := func(key, value string) {
		t.Helper()
		_, err := a.Do("PUT", "/v1/kv/"+folder+key, []byte(value))
		must(t, err)
	}
	wantStored := func(key, want string) {
		t.Helper()
		if got, err := a.Get("/v1/kv/" + folder + url.PathEscape(key) + "?raw"); err != nil || string(got) != want {
			t.Errorf("%s is %q, %v; want %q", key, got, err, want)
		}
	}
	crlf := strings.NewReplacer("\n", "\r\n").Replace
	broken := "\n" + strings.Replace(settings, "8,", "8", 1)
	store("shop", crlf(settings))
	b.visit("keys/" + folder + "shop")
	b.do(use(css("textarea"), `e.value = "\n" + e.value.replace("8,", "8")`))
	b.click("Save in dc1")
	b.reads("not valid JSON", "line 6, column 2")
	wantStored("shop", crlf(settings))
	if withScript {
		b.holds(`(({value, selectionStart}) => value?.startsWith('"regions"', selectionStart))(document.activeElement)`)
	}
	store("shop", `["theirs"]`)
	b.click("Save anyway in dc1")
	b.reads("Someone else changed", "theirs")
	wantStored("shop", `["theirs"]`)
	b.click("Save in dc1")
	b.click("Save anyway in dc1")
	b.reads("Saved key")
	wantStored("shop", crlf(broken))

	b.visit("keys/" + folder)
	b.fill(`input[name=name]`, "new one.json")
	b.fill(`textarea`, "{\n'a': 1}")
	b.click("Create in dc1")
	b.reads("not valid JSON", "line 2, column 1")
	b.do(use(css("textarea"), `e.value = e.value.replaceAll("'", '"')`))
	b.click("Save in dc1")
	b.reads("Created key")
	wantStored("new one.json", "{\n\"a\": 1}")
}
