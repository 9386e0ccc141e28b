package pages

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"lictor/test/harness"
)

// This file tests that a form does what it says, once, and loses nothing that was typed.

func (b *browser) logIn(token string) {
	b.t.Helper()
	b.visit("access?next=" + url.QueryEscape(b.path+"docs"))
	b.fill(`input[name=token]`, token)
	b.press(`form:has([name=token]) button`)
	b.holds(`document.querySelector("header .who") !== null`)
}

// leavesAndReturns follows a link, calls meanwhile, and presses Back.
func (b *browser) leavesAndReturns(meanwhile func()) {
	b.t.Helper()
	b.leavesBy(func() { b.click("Manual"); meanwhile() })
}

// leavesBy calls leave, and presses Back. The page is then loaded anew: Chromium does not keep it in its back/forward cache if a script
// has fetched a response with "Cache-Control: no-store".
func (b *browser) leavesBy(leave func()) {
	b.t.Helper()
	eval[bool](b, `window.isOld = true, ((r) => (r.open("GET", location.href, false), r.send()))(new XMLHttpRequest()), true`)
	leave()
	eval[bool](b, `window.isLeft = true, history.back(), true`) // this page may have a text area too
	b.holds(`!("isLeft" in window) && document.querySelector("textarea") !== null && document.readyState === "complete"`)
	if eval[bool](b, `"isOld" in window`) {
		b.t.Error("the page came from the back/forward cache")
	}
}

func TestBackKeepsTheDraftAndItsVersion(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	policy, role, token := someRights(t, a)
	describe := func(page string) func() {
		return func() {
			v := logIn(t, a, rootToken)
			form := formIn(v.reads(page+"?edit", nil))
			form.Set("Description", "their text")
			v.reads(page, form, "their text", "Saved")
		}
	}
	write := func(key string) func() { return func() { put(t, a, "/v1/kv/"+key, "their text") } }
	b := open(t, a)
	b.logIn(rootToken)
	for _, c := range []struct {
		page, field string
		name        string // of a new object
		conflict    func() // nil if there can be none
	}{
		{"keys/secret", "value", "", write("secret")},
		{"keys/f/", "value", "new", write("f/new2")},
		{policy + "?edit", "Rules", "", describe(policy)},
		{role + "?edit", "Description", "", describe(role)},
		{token + "?edit", "Description", "", describe(token)},
		{"access/policies?new", "Rules", "new", nil},
		{"access/roles?new", "Description", "new", nil},
		{"access/tokens?new", "Description", "", nil},
	} {
		for round, meanwhile := range []func(){func() {}, c.conflict} {
			if meanwhile == nil {
				continue
			}
			field, draft := "textarea[name="+c.field+"]", fmt.Sprint("# my text ", round)
			b.visit(c.page)
			if c.name != "" {
				b.write("input[name=name], input[name=Name]", fmt.Sprint(c.name, round+1))
			}
			b.do(use(css(field), "e.focus(), e.select()"), chromedp.KeyEvent(draft))
			b.leavesAndReturns(meanwhile)
			if got := eval[string](b, css(field)+".value"); got != draft {
				t.Errorf("/ui/%s has %q after Back, want %q", c.page, got, draft)
				continue
			}
			b.press(`form:has(textarea) > button`)
			if round == 0 {
				b.holds(`document.querySelector(".card.good") !== null`)
			} else if shown, err := b.text(); err != nil || !strings.Contains(shown, "Nothing was") || !strings.Contains(shown, "their text") {
				t.Errorf("/ui/%s: %v. After a change by somebody else, saving the draft says:\n%s", c.page, err, shown)
			}
		}
	}
}

func TestRestoredDraftIsMarkedAndCanBeDiscarded(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	_, role, _ := someRights(t, a)
	b := open(t, a)
	b.logIn(rootToken)
	b.visit(role + "?edit")
	b.do(use(css(`[value=auditor]`), "e.click()"), use(css(`[value=app-keys]`), "e.click()"))
	b.do(chromedp.Reload())
	b.reads("These are your unsaved changes")
	b.holds(css(`[value=auditor]`) + ".checked && !" + css(`[value=app-keys]`) + ".checked")
	b.click("Discard them")
	b.holds("!" + css(`[value=auditor]`) + ".checked && " + css(`[value=app-keys]`) + ".checked")
	b.gone("These are your unsaved changes")
}

// The page that shows a refused form is the response to a POST, which a browser does not load again by itself.
func TestBackKeepsEditsOfARefusedForm(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	b := open(t, guarded(t))
	b.logIn(rootToken)
	for _, c := range []struct{ page, field, other, otherText string }{
		{"keys/", "value", "name", "a.json"}, {"keys/", "value", "name", " a"},
		{"access/policies?new", "Rules", "Name", "p"}, {"access/tokens?new", "Description", "moreRoles", "unknown"},
	} {
		for _, more := range []string{"", " and more"} {
			field := "textarea[name=" + c.field + "]"
			b.visit(c.page)
			b.write("input[name="+c.other+"]", c.otherText)
			b.write(field, "{ broken")
			b.press(`form:has(textarea) > button`)
			b.holds(`document.getElementById("error") !== null`)
			b.do(use(css(field), "e.focus(), e.setSelectionRange(8, 8)"), chromedp.KeyEvent(more))
			b.leavesAndReturns(func() {})
			sent := eval[string](b, `document.forms.draft.action + " " + [...new FormData(document.forms.draft).values()]`)
			if !strings.Contains(sent, "{ broken"+more) || !strings.Contains(sent, c.otherText) {
				t.Errorf("/ui/%s: after Back, the form has %s", c.page, sent)
			}
		}
	}
}

// A draft that was sent comes back only if it was not saved.
func TestBackAfterSubmitting(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	link := newSlowLink(t, guarded(t))
	b := openAt(t, link.url)
	b.logIn(rootToken)
	for _, page := range []string{"keys/", "access/tokens?new"} {
		for _, fails := range []bool{true, false} {
			b.visit(page)
			if page == "keys/" {
				b.write("input[name=name]", "new")
			}
			b.write("textarea", "my text")
			link.failNext.Store(fails)
			b.leavesBy(func() { b.press(`form:has(textarea) > button`) })
			if got := eval[string](b, css("textarea")+".value"); (got == "my text") != fails {
				t.Errorf("/ui/%s has %q after Back. The proxy has failed: %t", page, got, fails)
			}
		}
	}
}

// Without JavaScript, nothing can keep a draft together with its version. The browser then must not restore it.
func TestBackWithoutJavaScriptOverwritesNothing(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	b := open(t, a)
	b.logIn(rootToken)
	b.withoutJavaScript()
	b.visit("keys/secret")
	b.write("textarea", "my text")
	b.leavesAndReturns(func() { put(t, a, "/v1/kv/secret", 1234) })
	b.click("Save in dc1")
	if got, err := a.Get("/v1/kv/secret?raw"); err != nil || string(got) != "1234" {
		t.Errorf("the key is %q: %v", got, err)
	}
}

func TestFormSurvivesALoginInAnotherTab(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	b := open(t, guarded(t))
	b.logIn(rootToken)
	b.visit("access/policies?new")
	b.write("input[name=Name]", "mine")
	b.write("textarea[name=Rules]", `operator = "read"`)
	ctx, closeTab := chromedp.NewContext(b.ctx)
	defer closeTab()
	must(t, chromedp.Do(ctx))
	(&browser{t: t, ctx: ctx, root: b.root, path: b.path}).logIn(rootToken)
	b.click("Create in dc1")
	b.reads("Created policy mine", `operator = "read"`)
}

// slowLink is a proxy that can keep the response to a form until the browser gives up.
type slowLink struct {
	url      string
	keepNext atomic.Bool
	failNext atomic.Bool // the next form gets an error from the proxy
	kept     chan struct{}
}

func newSlowLink(t *testing.T, a *harness.Agent) *slowLink {
	link := &slowLink{kept: make(chan struct{}, 1)}
	pass := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: a.Addr(harness.HTTPPort)})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/second-click":
			select {
			case <-link.kept:
			case <-r.Context().Done():
			}
		case r.Method == http.MethodPost && link.failNext.Swap(false):
			http.Error(w, "Bad Gateway", http.StatusBadGateway)
		case r.Method == http.MethodPost && link.keepNext.Swap(false):
			pass.ServeHTTP(httptest.NewRecorder(), r)
			link.kept <- struct{}{}
			<-r.Context().Done()
		default:
			pass.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(func() { proxy.CloseClientConnections(); proxy.Close() })
	link.url = proxy.URL
	return link
}

// doubleClick clicks on a button, and again when the agent has answered but the browser has not got the response. Chromium evaluates
// no script for the test during a navigation, so the page asks the proxy when to click again.
func (b *browser) doubleClick(link *slowLink, button string) {
	b.t.Helper()
	link.keepNext.Store(true)
	b.do(use(css(button), `fetch("/second-click").then(() => e.click()); e.click()`))
}

func TestDoubleClick(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	policy, role, token := someRights(t, a)
	put(t, a, "/v1/kv/f/a", nil)
	link := newSlowLink(t, a)
	b := openAt(t, link.url)
	b.logIn(rootToken)
	const save, remove = "form:has(textarea) > button", "button.danger"
	for _, c := range []struct{ page, name, button, want string }{
		{"keys/secret", "", save, "Saved key secret"}, {"keys/", "new", save, "Created key new"},
		{"keys/new", "", remove, "Deleted key new"}, {"keys/f/?delete", "", remove, "Deleted 1 key"},
		{"access/tokens?new", "", save, "This is the token's secret"},
		{"access/policies?new", "p", save, "Created policy p"}, {"access/roles?new", "r", save, "Created role r"},
		{token + "?edit", "", save, "Saved token"}, {policy + "?edit", "", save, "Saved policy"}, {role + "?edit", "", save, "Saved role"},
		{token + "?delete", "", remove, "Deleted token"}, {policy + "?delete", "", remove, "Deleted policy"}, {role + "?delete", "", remove, "Deleted role"},
	} {
		b.visit(c.page)
		eval[bool](b, `document.querySelectorAll("details").forEach((e) => e.open = true), window.before = true`)
		if c.name != "" {
			b.fill("input[name=name], input[name=Name]", c.name)
		}
		if c.button == save {
			b.fill("textarea", "changed")
		}
		b.doubleClick(link, c.button)
		b.holds(`!window.before && document.readyState === "complete"`)
		if shown, err := b.text(); err != nil || !strings.Contains(shown, c.want) {
			t.Errorf("/ui/%s: %v. A double click says:\n%s", c.page, err, shown)
		}
	}
}

func TestFolderIsDeletedWholeOrNotAtAll(t *testing.T) {
	t.Parallel()
	a := guarded(t)
	for _, key := range []string{"f/100%25", "f/not-utf8-%FF", "f/read-only/b", "g/a", "g/hidden/b"} {
		put(t, a, "/v1/kv/"+key, nil)
	}
	for part := range 2 { // more keys than a transaction takes, before the one that is read-only
		var ops []keys
		for i := range 100 {
			ops = append(ops, keys{"KV": keys{"Verb": "set", "Key": fmt.Sprintf("f/many/%d-%d", part, i)}})
		}
		put(t, a, "/v1/txn", ops)
	}
	if page := logIn(t, a, rootToken).reads("keys/f/", nil); !strings.Contains(page, `/f/not-utf8-%FF"`) || !strings.Contains(page, `/f/100%25"`) {
		t.Errorf("the folder does not link to the exact names:\n%s", page)
	}
	put(t, a, "/v1/acl/policy", keys{"Name": "part", "Rules": `key_prefix "" { policy = "write" }
		key_prefix "f/read-only/" { policy = "read" } key_prefix "g/hidden/" { policy = "deny" }`})
	put(t, a, "/v1/acl/token", keys{"SecretID": shopSecret, "Policies": []keys{{"Name": "part"}}})
	for _, c := range []struct {
		token, folder, says string
		left                int
	}{
		{shopSecret, "f/", "Nothing was deleted", 206}, {shopSecret, "g/", "Nothing was deleted", 206},
		{rootToken, "f/", "Deleted 203 keys", 3},
	} {
		v, page := logIn(t, a, c.token), "keys/"+c.folder+"?delete"
		v.reads(page, formIn(v.reads(page, nil)), c.says)
		var left []string
		if must(t, a.GetJSON("/v1/kv/?keys", &left)); len(left) != c.left {
			t.Errorf("%s: these keys are left: %q", c.says, left)
		}
	}
}

func TestInvisibleCharactersSurviveTheEditor(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	a := guarded(t)
	b := open(t, a)
	b.logIn(rootToken)
	for _, value := range []string{"👨\u200d💻", "می\u200cخواهم\u200f", "soft\u00adhyphen", "\ufeffa = 1\r\nb = 2", "\x01\x1b\x7f\f\v\u0085\u009f\u2028\ufffe"} {
		_, err := a.Do("PUT", "/v1/kv/text", []byte(value))
		must(t, err)
		b.visit("keys/text")
		b.reads("invisible character", "U+")
		b.do(use(css("textarea"), "e.focus(), e.setSelectionRange(e.value.length, e.value.length)"), chromedp.KeyEvent("!"))
		b.click("Save in dc1")
		if got, err := a.Get("/v1/kv/text?raw"); err != nil || string(got) != value+"!" {
			t.Errorf("%q has become %q: %v", value, got, err)
		}
	}
}
