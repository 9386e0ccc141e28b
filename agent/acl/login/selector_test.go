package login_test

import (
	"maps"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/login"
	"lictor/rpc/wire"
)

// workloads returns an auth method such as Nomad's, and a function that verifies a token with more claims.
func workloads(t *testing.T) (*login.Method, func(claims) (*login.Identity, error)) {
	key := tokentest.NewKey(t)
	m := newMethod(t, "jwt", map[string]any{
		"JWTValidationPubKeys": []any{tokentest.PublicPEM(t, key)}, "JWTSupportedAlgs": []any{"ES256"}, "BoundAudiences": []any{"dc1"},
		"ClaimMappings":     map[string]any{"service": "service", "task": "task", "job": "job-id.1"},
		"ListClaimMappings": map[string]any{"groups": "groups"},
	})
	return m, func(more claims) (*login.Identity, error) {
		return m.Verify(t.Context(), tokentest.Sign(t, jose.ES256, key, tokentest.Valid("a", func(c claims) { maps.Copy(c, more) })))
	}
}

func TestSelectors(t *testing.T) {
	t.Parallel()
	m, verify := workloads(t)
	var holders []*login.Identity
	for _, c := range []claims{
		{"service": "web", "groups": []string{"a", "/b"}},
		{"task": "t", "job": "j"},
		{"service": nil, "groups": nil},
		{"service": "", "groups": []string{""}},
	} {
		id, err := verify(c)
		if err != nil {
			t.Fatal(err)
		}
		holders = append(holders, id)
	}
	// matching returns y for each holder that a stored rule matches, and why the rule is invalid.
	matching := func(r *wire.ACLBindingRule) (got string, invalid error) {
		for _, id := range holders {
			if _, err := m.Rights(id, []*wire.ACLBindingRule{r}, "dc1", func(_ *wire.ACLBindingRule, err error) { invalid = err }); err == nil {
				got += "y"
			} else {
				got += "."
			}
		}
		return got, invalid
	}

	for selector, want := range map[string]string{
		`"service" in value`:           "y..y",
		`service in value`:             "y..y",
		`value contains "service"`:     "y..y",
		`"service" not in value`:       ".yy.",
		`value not contains "service"`: ".yy.",
		`not "service" in value`:       ".yy.",
		`"other" not in value`:         "yyyy",
		`value is empty`:               "..y.",
		`value is not empty`:           "yy.y",
		`"groups" in list`:             "y..y",
		`"groups" not in list`:         ".yy.",
		`list is empty`:                ".yy.",

		`value.service == web`:           "y...",
		`value.service != web`:           ".yyy",
		`value.service == ""`:            "...y",
		`value["job-id.1"] == j`:         ".y..",
		`"we" in value.service`:          "y...",
		`value.service is empty`:         ".yyy",
		`value.service matches "^w"`:     "y...", // Consul 1.8 also matches those without the claim
		`value.service not matches "^w"`: ".yyy",
		`"/b" in list.groups`:            "y...",
		`a not in list.groups`:           ".yyy",
		`list.groups is not empty`:       "y...",

		`any list.groups as i, g { i == 0 and g == a }`: "y...",
		`all value as name, v { v != web }`:             ".yyy",
		`any value as name { name == task }`:            ".y..",
		`any list as name, l { a in l }`:                "y...",

		`value.other == a or value.service == web`:       "y...",
		`other in value or task in value`:                ".y..",
		`not (value.other != a and value.service != "")`: "...y",
	} {
		r := &wire.ACLBindingRule{BindType: "role", BindName: "a", Selector: selector}
		if err := m.CheckRule(r); err != nil {
			t.Errorf("%s: %v", selector, err)
		}
		if got, invalid := matching(r); got != want || invalid != nil {
			t.Errorf("%s: matches %s, want %s; %v", selector, got, want, invalid)
		}
	}

	// These name an unmapped claim. They are accepted with a warning, and match nobody.
	for selector, unmapped := range map[string]string{
		`value.other == a`:                          "value.other",
		`"other" in value`:                          "value.other",
		`not "other" not in list`:                   "list.other",
		`value.other == a and value.service == web`: "value.other",
		`not (value.other != a or task in value)`:   "value.other",
		`any list.other as g { g == a }`:            "list.other",
		`any list.groups as g { value.other == a }`: "value.other",

		`value.other != a`:                             "value.other",
		`a not in list.other`:                          "list.other",
		`not value.other == a or value.service == web`: "value.other",
		`all list.other as g { g == a }`:               "list.other",
		`all list.groups as g { value.other != a }`:    "value.other",
	} {
		r := &wire.ACLBindingRule{BindType: "role", BindName: "a", Selector: selector}
		want := `The selector matches nobody: the auth method has no attribute "` + unmapped
		if err, warning := m.CheckRule(r), m.SelectorWarning(selector); err != nil || !strings.HasPrefix(warning, want) {
			t.Errorf("%s: %v, warning %q", selector, err, warning)
		}
		if got, invalid := matching(r); got != "...." || invalid == nil {
			t.Errorf("%s, stored: matches %s; %v", selector, got, invalid)
		}
	}
	if warning := m.SelectorWarning(`value.other == a or value.service == web`); !strings.HasPrefix(warning, "A part of the selector") {
		t.Errorf("a selector with a useless part: warning %q", warning)
	}

	// These are refused. If they are stored, they match nobody.
	for selector, want := range map[string]string{
		`value != a or value.other != a`:                "does not fit",
		`service != a`:                                  `no attribute "service"`,
		`Value.service == web or task in value`:         `no attribute "Value.service"`,
		`value.service.name != a`:                       `no attribute "value.service.name"`,
		`serviceaccount.name != a`:                      `no attribute "serviceaccount.name"`,
		`any list.groups as value { value.task != a }`:  `no attribute "value.task"`,
		`value != a`:                                    "does not fit",
		`list matches a`:                                "does not fit",
		`list.groups != a`:                              "does not fit",
		`value.service not matches "("`:                 "missing closing )",
		`all value.service as letter { letter != "a" }`: "has no elements",
		` `: "not a filter expression",
	} {
		r := &wire.ACLBindingRule{BindType: "role", BindName: "a", Selector: selector}
		if err := m.CheckRule(r); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", selector, err, want)
		}
		if got, invalid := matching(r); got != "...." || invalid == nil {
			t.Errorf("%s, stored: matches %s; %v", selector, got, invalid)
		}
	}
}

// A claim of the wrong form does not count as missing: rules for those without it would match.
func TestClaimsOfAnotherForm(t *testing.T) {
	t.Parallel()
	_, verify := workloads(t)
	for name, c := range map[string]claims{
		"a list as a value":    {"service": []string{"SECRET"}},
		"an object as a value": {"service": claims{"SECRET": 1}},
		"an object as a list":  {"groups": claims{"SECRET": 1}},
		"objects in a list":    {"groups": []any{"a", claims{"SECRET": 1}}},
	} {
		_, err := verify(c)
		checkRefused(t, name, err, "malformed", "")
	}
}
