package pages

import (
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

const (
	shopToken  = "11111111-aaaa-4aaa-8aaa-111111111111" // the accessor ID
	shopSecret = "22222222-bbbb-4bbb-8bbb-222222222222"
	markup     = `<img src=x onerror=alert(1)>`
)

// someRights makes a token with every kind of rights, and returns the pages of its policy, its role and itself.
func someRights(t *testing.T, a *harness.Agent) (policy, role, token string) {
	create := func(kind, body string) string {
		var made struct{ ID, AccessorID string }
		b, err := a.Do("PUT", "/v1/acl/"+kind, []byte(body))
		must(t, err)
		must(t, json.Unmarshal(b, &made))
		return made.ID + made.AccessorID
	}
	policy = create("policy", `{"Name":"app-keys","Description":"The keys of the shop","Datacenters":["dc1","dc2"],
		"Rules":"key_prefix \"app/\" {\r\n  policy = \"write\"\r\n}"}`)
	create("policy", `{"Name":"auditor","Rules":"acl = \"read\"\nkey_prefix \"\" { policy = \"read\" }"}`)
	role = create("role", `{"Name":"shop","Policies":[{"Name":"app-keys"}],"ServiceIdentities":[{"ServiceName":"cart"}]}`)
	token = create("token", `{"AccessorID":"`+shopToken+`","SecretID":"`+shopSecret+`","Description":"Shop `+markup+`","Local":true,"ExpirationTTL":"24h",
		"Policies":[{"Name":"auditor"}],"Roles":[{"Name":"shop"}],"ServiceIdentities":[{"ServiceName":"web"}],"NodeIdentities":[{"NodeName":"web-1","Datacenter":"dc1"}],
		"TemplatedPolicies":[{"TemplateName":"builtin/dns","Datacenters":["dc1","an odd, name"]},{"TemplateName":"builtin/api-gateway","TemplateVariables":{"name":"door"}}]}`)
	return "access/policies/" + policy, "access/roles/" + role, "access/tokens/" + token
}

// visitor uses the pages without a browser, which is cheaper. No page may have a secret of somebody else, or markup.
type visitor struct {
	t      *testing.T
	client *http.Client
	root   string
}

func logIn(t *testing.T, a *harness.Agent, token string) visitor {
	jar, _ := cookiejar.New(nil)
	v := visitor{t, &http.Client{Jar: jar}, "http://" + a.Addr(harness.HTTPPort) + "/ui/"}
	v.reads("access", url.Values{"token": {token}}, "You are logged in")
	return v
}

var tags = regexp.MustCompile(`<[^>]*>`)

// reads opens a page, or sends a form to it. It returns the HTML, whose text must have all of texts.
func (v visitor) reads(page string, form url.Values, texts ...string) string {
	v.t.Helper()
	send := v.client.Get
	if form != nil {
		form.Set("form_token", formIn(v.reads("access", nil)).Get("form_token"))
		send = func(to string) (*http.Response, error) { return v.client.PostForm(to, form) }
	}
	resp, err := send(v.root + page)
	must(v.t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	must(v.t, err)
	shown := html.UnescapeString(tags.ReplaceAllString(string(b), ""))
	for _, text := range texts {
		if !strings.Contains(shown, text) {
			v.t.Errorf("%s lacks %q:\n%s", page, text, shown)
		}
	}
	for _, text := range []string{rootToken, shopSecret, markup} {
		if strings.Contains(string(b), text) {
			v.t.Errorf("%s has %s", page, text)
		}
	}
	return string(b)
}

var formFields = regexp.MustCompile(`<input [^>]*?name="(\w+)" value="([^"]*)"[^>]*>|<textarea name="(\w+)"[^>]*>\n([^<]*)`)

// formIn returns what a browser would send for the form of a page.
func formIn(page string) url.Values {
	form := url.Values{}
	for _, m := range formFields.FindAllStringSubmatch(page, -1) {
		if !strings.Contains(m[0], `type="checkbox"`) || strings.HasSuffix(m[0], " checked>") {
			form.Add(m[1]+m[3], html.UnescapeString(m[2]+strings.ReplaceAll(m[4], "\n", "\r\n")))
		}
	}
	return form
}

func TestAccess(t *testing.T) {
	t.Parallel()
	a := guarded(t)
	policy, role, token := someRights(t, a)
	stored := func(page string) (object keys) {
		path := strings.NewReplacer("access", "/v1/acl", "policies", "policy", "roles", "role", "tokens", "token").Replace(page)
		must(t, a.GetJSON(path, &object))
		for _, name := range []string{"Hash", "ModifyIndex", "LastUsed", "UsesKnownSince"} {
			delete(object, name)
		}
		return object
	}

	t.Run("all rights", func(t *testing.T) {
		v := logIn(t, a, rootToken)
		rights := []string{"Shop " + markup, "policy auditor", "role shop", "policy app-keys", "service identity cart", "service identity web",
			"node identity web-1 in dc1", "template builtin/dns in dc1", "template builtin/api-gateway for door"}
		v.reads("access", nil, append(rights, "none: the default policy applies", "The default policy of dc1 is deny")...)
		v.reads(token, nil, append(rights, `key_prefix "app/"`, "only in dc1, dc2", `service "cart-sidecar-proxy"`, `node "web-1"`)...)
		v.reads(policy, nil, "Roles: shop", "1 token in dc1", shopToken)
		v.reads(role, nil, shopToken, `key_prefix "app/"`)
		v.reads("access/tokens?q=CART+shop", nil, "1 of 3")
		v.reads("access/tokens?q="+shopSecret[:8], nil, "0 of 3")
		v.reads("access/tokens/nothing", nil, "There is no such token in dc1")
		v.reads("access/who?q=app/db", nil, "2 tokens can read and write this key.", `policy app-keys: key_prefix "app/" { policy = "write" }`)
		v.reads("access/who?q=other", nil, "1 token can read and write this key, and 1 more")
	})

	t.Run("a change loses nothing", func(t *testing.T) {
		v := logIn(t, a, rootToken)
		for _, page := range []string{policy, role, token, "access/policies/" + wire.ACLManagementPolicy, "access/tokens/" + wire.ACLAnonymousAccessor} {
			want, form := stored(page), formIn(v.reads(page+"?edit", nil))
			want["Description"] = "another one"
			form.Set("Description", "another one")
			v.reads(page, form, "Edit this")
			if got := stored(page); !reflect.DeepEqual(got, want) {
				t.Errorf("%s is\n%v, want\n%v", page, got, want)
			}
			form.Set("Description", "from an old form")
			again := formIn(v.reads(page, form, "in the meantime", "another one", "from an old form"))
			form.Set("delete", "1")
			v.reads(page, form, "It was not deleted")
			if got := stored(page); !reflect.DeepEqual(got, want) {
				t.Errorf("an old form has made %s %v", page, got)
			}
			v.reads(page, again, "from an old form", "Edit this")
		}
	})

	t.Run("one of several simultaneous saves wins", func(t *testing.T) {
		for _, page := range []string{policy, role, token} {
			var saves []func() int
			for i := range 8 {
				v := logIn(t, a, rootToken)
				form := formIn(v.reads(page+"?edit", nil))
				form.Set("Description", fmt.Sprint("save ", i))
				saves = append(saves, func() int { return strings.Count(v.reads(page, form), "in the meantime") })
			}
			var conflicts atomic.Int32
			var wg sync.WaitGroup
			for _, save := range saves {
				wg.Go(func() { conflicts.Add(int32(save())) })
			}
			if wg.Wait(); int(conflicts.Load()) != len(saves)-1 {
				t.Errorf("%s: %d of %d saves report a conflict", page, conflicts.Load(), len(saves))
			}
		}
	})

	t.Run("mistakes keep the form", func(t *testing.T) {
		v := logIn(t, a, rootToken)
		const rules = "operator = \"read\"\r\nkey \"a\" { policy = \"wirte\" }"
		page := v.reads("access/policies", url.Values{"Name": {"p"}, "Rules": {rules}, "moreDatacenters": {"dc1, dc2"}}, "Could not save", `Line 2 is: key "a"`)
		if form := formIn(page); form.Get("Rules") != rules || form.Get("Name") != "p" || len(form["Datacenters"]) != 2 {
			t.Errorf("the form has %v", form)
		}
		v.reads("access/roles", url.Values{"Name": {"r"}, "morePolicies": {"nothing"}}, `No such ACL policy with name "nothing"`)
		v.reads("access/tokens", url.Values{"ExpirationTTL": {"30x"}, "Description": {"typed"}}, "such as 10s, 5m or 30d", "typed")
	})

	t.Run("the token decides", func(t *testing.T) {
		v := logIn(t, a, shopSecret) // it has acl:read
		v.reads(policy+"?edit", nil, `log in with a token that has acl = "write"`)
		form := formIn(logIn(t, a, rootToken).reads(policy+"?edit", nil))
		v.reads(policy, form, "Could not save", "lacks permission 'acl:write'")
		form.Set("delete", "1")
		v.reads(policy, form, "lacks permission 'acl:write'")
		v.reads("access/logout", url.Values{})
		for _, page := range []string{"access", policy, token + "?delete", "access/who?q=a", "access/tokens?new"} {
			v.reads(page, nil, "Log in", "You do not have permission to view tokens")
		}
		v.reads("access/tokens", url.Values{"morePolicies": {"global-management"}}, "Could not save", "anonymous token lacks")
	})

	t.Run("a secret is shown once", func(t *testing.T) {
		v := logIn(t, a, rootToken)
		form := formIn(v.reads("access/tokens?new", nil))
		form.Set("moreServiceIdentities", "db:dc1,dc2 cache")
		form.Set("moreTemplatedPolicies", "builtin/node:n1:dc2")
		form.Set("ExpirationTTL", "30d")
		first, page := v.reads("access/tokens", form), "access/tokens/"+form.Get("AccessorID")
		expires, err := time.Parse(time.RFC3339, fmt.Sprint(stored(page)["ExpirationTime"]))
		if err != nil || time.Until(expires).Round(time.Hour) != 720*time.Hour {
			t.Errorf("a token for 30d expires at %s: %v", expires, err)
		}
		secret := fmt.Sprint(stored(page)["SecretID"])
		form.Set("page_id", "a repeat that the agent does not recognize")
		later := v.reads("access/tokens", form, "already") + v.reads(page, nil, "identity db in dc1, dc2", "identity cache", "builtin/node for n1 in dc2") +
			v.reads(page+"?edit", nil) + v.reads("access", nil)
		if !strings.Contains(first, secret) || strings.Contains(later, secret) {
			t.Errorf("the secret is in the answer: %v; later: %v", strings.Contains(first, secret), strings.Contains(later, secret))
		}
	})

	t.Run("warnings", func(t *testing.T) {
		v := logIn(t, a, rootToken)
		own := "access/tokens/" + fmt.Sprint(stored("access/tokens/self")["AccessorID"])
		v.reads(own+"?delete", nil, "your own token", "the last management token", "cannot delete itself")
		if page := v.reads(policy+"?delete", nil, "Delete the policy app-keys in dc1?", "Who loses this policy", shopToken); strings.Contains(page, "management token") {
			t.Error("a policy for keys has the warning about management tokens")
		}
		put(t, a, "/v1/acl/policy", keys{"Name": "admin", "Rules": `acl = "write" key_prefix "" { policy = "write" }`})
		form := formIn(v.reads(own+"?edit", nil, "your own token"))
		form.Set("Policies", "admin")
		v.reads(own, form, "policy admin")
		v.reads("access/policies/name/admin?delete", nil, "Your own token uses this policy", "no permanent management token")
		form = formIn(v.reads(own+"?edit", nil))
		form.Set("Policies", "global-management")
		v.reads(own, form, "policy global-management")
	})

	t.Run("in a browser", func(t *testing.T) {
		b := open(t, a)
		b.visit("access")
		b.fill(`input[name=token]`, rootToken)
		b.press(`main button`)
		b.visit("keys/secret")
		b.click("Who can read or write this key?")
		b.reads("Who can write secret in dc1?")
		b.click("auditor")
		b.click("Edit this policy")
		b.fill(`textarea[name=Rules]`, `operator = "read"`)
		b.click("Save in dc1")
		b.reads(`operator = "read"`)
		b.click("Delete this policy")
		b.click("Delete in dc1")
		b.reads("Deleted policy auditor in dc1.", "Policies", "app-keys")
		b.click("Policies")
		b.gone("auditor")
	})
}
