package acl_test

import (
	"slices"
	"strings"
	"testing"

	"lictor/agent/acl"
)

// written returns rules as they are written in a policy, in a fixed order.
func written(rules []acl.Rule) string {
	var lines []string
	for _, r := range rules {
		lines = append(lines, r.String())
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func TestParse(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][]string{
		"":                        {},
		"# nothing\n/* at all */": {},
		`operator = "read"`:       {`operator = "read"`},
		`acl = "write" keyring = "deny" mesh = "read" peering = "write"`: {
			`acl = "write"`, `keyring = "deny"`, `mesh = "read"`, `peering = "write"`},
		`key_prefix "app/" { policy = "list" } key "app/secret" { policy = "deny" }`: {
			`key "app/secret" { policy = "deny" }`, `key_prefix "app/" { policy = "list" }`},
		`key "a" { policy = "list" }`: {`key "a" { policy = "list" }`},
		`agent "a" { policy = "read" } event_prefix "" { policy = "write" } node "n" { policy = "write" }
			query_prefix "q" { policy = "read" } session "s" { policy = "write" }`: {
			`agent "a" { policy = "read" }`, `event_prefix "" { policy = "write" }`, `node "n" { policy = "write" }`,
			`query_prefix "q" { policy = "read" }`, `session "s" { policy = "write" }`},

		// Rules for services are rules for intentions, too.
		`service "web" { policy = "write" }`:                       {`service "web" { intentions = "read" }`, `service "web" { policy = "write" }`},
		`service "web" { policy = "read" }`:                        {`service "web" { intentions = "read" }`, `service "web" { policy = "read" }`},
		`service "web" { policy = "deny" }`:                        {`service "web" { intentions = "deny" }`, `service "web" { policy = "deny" }`},
		`service_prefix "" { policy="read", intentions="write" }`:  {`service_prefix "" { intentions = "write" }`, `service_prefix "" { policy = "read" }`},
		`service "web" { policy = "write" intentions = "deny" }`:   {`service "web" { intentions = "deny" }`, `service "web" { policy = "write" }`},
		"service \"web\" {\n\tpolicy = \"deny\"\nintentions=\"\"}": {`service "web" { intentions = "deny" }`, `service "web" { policy = "deny" }`},

		// Names of resources, keys and levels ignore case. Names of objects do not.
		`KEY_Prefix "A" { POLICY = "WRITE" } Operator = "Read"`: {`key_prefix "A" { policy = "write" }`, `operator = "read"`},

		// JSON, and HCL that is written like it.
		`{}`:                                  {},
		`{"key":{"a":{"policy":"read"}}}`:     {`key "a" { policy = "read" }`},
		`{"key":[{"a":[{"policy":"read"}]}]}`: {`key "a" { policy = "read" }`},
		` {"operator": "read", "acl": null, "key": {"a": {"policy": "read"}, "\u00e9\/\"": {"policy": "deny"}}} `: {
			`key "a" { policy = "read" }`, `key "é/\"" { policy = "deny" }`, `operator = "read"`},
		`key = { "a" = { policy = "read" } }`:                     {`key "a" { policy = "read" }`},
		`key { "a" { policy = "read" } "b" { policy = "deny" } }`: {`key "a" { policy = "read" }`, `key "b" { policy = "deny" }`},
		`key "policy" { policy = "read" }`:                        {`key "policy" { policy = "read" }`},

		// What Consul accepts without effect.
		`operator = ""`: {},
		`key_prefix {}`: {},
		`identity "a" { policy = "read" } namespace "b" { key "c" { policy = "x" } } partition_prefix "" { acl = "write" }`: {},
		`key "a" { policy = "write" sentinel { code = <<EOF
main = rule { true }
EOF
enforcementlevel = "soft-mandatory" } }`: {`key "a" { policy = "write" }`},
	} {
		slices.Sort(want)
		for name, parse := range map[string]func(string) ([]acl.Rule, error){"Parse": acl.Parse, "ParseStored": acl.ParseStored} {
			rules, err := parse(text)
			if got := written(rules); err != nil || got != strings.Join(want, "\n") {
				t.Errorf("%s(%q): %v\n%s\nwant:\n%s", name, text, err, got, strings.Join(want, "\n"))
			}
		}
	}
}

func TestParseErrors(t *testing.T) {
	t.Parallel()
	const failed = "Failed to parse ACL rules: "
	for _, test := range []struct {
		text, err string
		stored    bool // a stored policy with this text is an error, too
	}{
		{`key "a" { policy = "read"`, failed + "At 1:9: this { has no closing brace }", true},
		{"operator = \"read\"\n}", failed + "At 2:1: ", true},
		{`operator "x" { policy = "read" }`, failed + `At 1:1: operator needs a level, as in operator = "read"`, true},
		{`operator = true`, failed + `At 1:1: operator needs a level, as in operator = "read"`, true},
		{`operator = "admin"`, `Invalid operator policy: "admin" at 1:12: the levels are read, write and deny`, true},
		{`operator = "list"`, `Invalid operator policy: "list" at 1:12`, true},
		{`key "a" { policy = "raed" }`, `Invalid key policy: "raed" at 1:20: the levels are read, list, write and deny`, true},
		{`service_prefix "a" { policy = "list" }`, `Invalid service_prefix policy: "list" at 1:31`, true},
		{`key "a" {}`, `Invalid key policy: "a" at 1:5 has no level`, true},
		{`key "a" "b" { policy = "read" }`, failed + `At 1:9: unknown key "b" in key "a"`, true},
		{`service "a" { policy = "read" intentions = "list" }`, `Invalid service intentions policy: "list" at 1:44`, true},
		{`service "a" { intentions = "read" }`, `Invalid service policy: "a" at 1:9 has no level`, true},
		{`key = "read"`, failed + `At 1:1: key needs a name and a block, as in key "app/" { policy = "read" }`, true},
		{`key "a" { policy = ["read"] }`, failed + `At 1:11: policy needs a level, as in policy = "read"`, true},

		{`operator = "read" operator = "write"`, failed + `The argument "operator" at 1:19 was already set. Each argument can only be defined once`, false},
		{`key "a" { policy = "read" policy = "write" }`, failed + `The argument "policy" at 1:27 was already set.`, false},
		{"# comment\n  servce \"a\" { policy = \"read\" }", failed + `At 2:3: unknown resource "servce": did you mean "service"?`, false},
		{`operator_prefix "" { policy = "read" }`, failed + `At 1:1: unknown resource "operator_prefix"`, false},
		{`intention "a" { policy = "read" }`, failed + `At 1:1: unknown resource "intention"`, false},
		{`key_prefix { policy = "write" }`, failed + `At 1:1: key_prefix needs a name, as in key_prefix "app/" { policy = "read" }`, false},
		{`node "a" { policy = "read" polcy = "x" }`, failed + `At 1:28: unknown key "polcy" in node "a": did you mean "policy"?`, false},
		{`node "a" { policy = "read" intentions = "read" }`, failed + `At 1:28: unknown key "intentions" in node "a"`, false},

		{"{\n \"key\": {\"é\": {\"policy\": \"raed\"}}}", `Invalid key policy: "raed" at 2:26`, true},
		{"{\n \"kye\": {\"a\": {\"policy\": \"read\"}}}", failed + `At 2:2: unknown resource "kye": did you mean "key"?`, false},
		{`{"key": {"a": {"policy": "read"},}}`, failed + "At 1:3", false},
		{`{"key": {"a": {"policy": "read"`, failed + "At 1:15: this { has no closing brace }", false},
		{`{"operator": "read"} acl = "write"`, failed + "At 1:22: there is text after the end of the document", false},
		{`{"operator": "read", "operator": "write"}`, failed + `The argument "operator" at 1:22 was already set.`, false},
		{`operator = # nothing`, failed + "At 1:1: a key has no value", false},
		{`service "a" { policy = "read" intentions = } }`, failed + "At 1:31: a key has no value", false},
		{"{\x00}", failed, true},
		{"operator = \"read\" \x00", failed, true},
		{"operator = \"\xff\"", failed, true},

		{strings.Repeat("a{", 100) + strings.Repeat("}", 100), failed + "blocks are nested more than 32 levels deep", true},
		{"a=" + strings.Repeat("[", 100) + strings.Repeat("]", 100), failed + "blocks are nested more than 32 levels deep", true},
		{"{" + strings.Repeat(`"a":[{`, 100_000), failed + "objects and lists are nested more than 32 levels deep", true},
		{strings.Repeat(" ", 1<<20+1), failed + "the text has 1048577 bytes, and at most 1048576 are permitted", false},
	} {
		rules, err := acl.Parse(test.text)
		if err == nil || !strings.HasPrefix(err.Error(), test.err) || rules != nil {
			t.Errorf("Parse(%.60q): %v %v\nwant %s", test.text, rules, err, test.err)
		}
		if err != nil && len(err.Error()) > 400 {
			t.Errorf("Parse(%.60q): the error has %d bytes", test.text, len(err.Error()))
		}
		if _, err := acl.ParseStored(test.text); (err != nil) != test.stored {
			t.Errorf("ParseStored(%.60q): %v", test.text, err)
		}
	}
}

func TestParseStored(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`foo "a" { policy = "write" } operator = "read"`:                `operator = "read"`,
		`key_prefix { policy = "write" }`:                               `key_prefix "policy" { policy = "write" }`, // what Consul does
		`{"key":{"a":{"policy":"read"},}, "x": 1,}`:                     `key "a" { policy = "read" }`,
		`node "a" { policy = "read" x = "y" }`:                          `node "a" { policy = "read" }`,
		`operator = "write" operator = "read"`:                          `operator = "read"`,
		`{"key_prefix":{"a/":{"policy":"deny"}}, "x": [{}, {"y": 1}],}`: `key_prefix "a/" { policy = "deny" }`,
	} {
		rules, err := acl.ParseStored(text)
		if got := written(rules); err != nil || got != want {
			t.Errorf("ParseStored(%q): %v\n%s\nwant:\n%s", text, err, got, want)
		}
	}
}
