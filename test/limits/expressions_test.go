package limits

import (
	"net/url"
	"strings"
)

// This file has the trials for the subject "expressions".

// An expression returns a filter of the size n. selector is the name of a field of the objects.
type expression func(selector string, n int) string

func (c *cluster) longExpressions() paths {
	ids := func(selector string, n int) string {
		return filled(strings.Join(fitting(selector+` == "%036d" or`, n), " ")+" "+selector+" == a", n)
	}
	shortest := paths{"the most comparisons": func(n int) error {
		list := filled(strings.Repeat("ID==a or ", n/9-1)+"ID==a", n)
		return entrance{agent: c.client}.send("GET", "catalog/nodes?filter="+url.QueryEscape(list), "")
	}}
	return joined(c.expressions(ids), c.ifSlow(shortest))
}

func (c *cluster) parentheses() paths {
	return c.expressions(func(selector string, n int) string { return enclosed("(", selector+" == a", ")", n) })
}

func (c *cluster) negatedParentheses() paths {
	return c.expressions(func(selector string, n int) string { return enclosed("not (", selector+" == a", ")", n) })
}

func (c *cluster) wideClasses() paths {
	classes := func(n int) string { return strings.Repeat(`\pN`, n) }
	return joined(c.regexps(classes), c.memberFilters(classes), c.storedQueries(func(n int) object { return c.template(classes(n)) }))
}

// repeated returns a regular expression that repeats n characters. The manual gives these figures roughly, and they are even. So an
// odd n, which is one above a figure, adds a tenth.
func repeated(n int) string {
	n += n % 2 * n / 10
	return strings.Repeat("a{500}", n/500) + strings.Repeat("a{10}", n%500/10)
}

func (c *cluster) repetitions() paths { return joined(c.regexps(repeated), c.memberFilters(repeated)) }

func (c *cluster) repetitionsInTemplates() paths {
	return c.storedQueries(func(n int) object { return c.template(repeated(n)) })
}

// nesting sends texts that are invalid for another reason, or that store nothing of their nesting.
func (c *cluster) nesting() paths {
	bodies := paths{}
	for _, path := range []string{"txn", "catalog/register", "agent/service/register", "acl/policy", "query/x", "session/create"} {
		bodies[path] = func(n int) error { return entrance{agent: c.client}.send("PUT", path, nestedMaps(n)) }
	}
	inHCL := func(n int) string { return enclosed("a {", "", "}", n) }
	inJSON := func(n int) string { return enclosed(`{"a":`, "1", "}", n) }
	invalid := refusedWith("levels deep", joined(
		bodies,
		labelled("header", c.logins(func(n int) string { return webToken(nestedMaps(n), object{}) })),
		labelled("claims", c.logins(func(n int) string { return webToken(object{"alg": "ES256"}, nestedMaps(n)) })),
		labelled("rules in HCL", c.policiesWith(func(n int) object { return object{"Name": c.newName(), "Rules": inHCL(n)} })),
		labelled("rules in JSON", c.policiesWith(func(n int) object { return object{"Name": c.newName(), "Rules": inJSON(n)} })),
		paths{"configuration in HCL": func(n int) error { return c.validate(inHCL(n)) }},
	))
	brackets := func(selector string, n int) string {
		comparison := selector + " == a"
		return enclosed("(", comparison, ") and "+comparison+" or "+comparison, n) // the parser takes these in few steps
	}
	negations := func(selector string, n int) string { return strings.Repeat("not ", n) + selector + " == a" }
	groups := func(n int) string { return enclosed("(", "a", ")", n) }
	return joined(
		invalid,
		labelled("parentheses", joined(c.filters(brackets), c.selectors(brackets))),
		labelled("not", joined(c.filters(negations), c.selectors(negations))),
		labelled("groups", joined(
			c.filters(matches(groups)), c.selectors(matches(groups)), c.eventFilters(groups),
			c.queries(func(n int) object { return c.template(groups(n)) }),
			c.memberFilters(func(n int) string { return groups(n - 1) }), // the agent adds a group
		)),
		c.overRPC("Txn.Apply", func(n int) object { return object{"Padding": nestedMaps(n - 1)} }),
	)
}

func matches(regexp func(n int) string) expression {
	return func(selector string, n int) string { return selector + " matches `" + regexp(n) + "`" }
}

// regexps returns the ways to send a regular expression in a filter, a selector and an event.
func (c *cluster) regexps(text func(n int) string) paths {
	return joined(c.expressions(matches(text)), c.eventFilters(text))
}

func (c *cluster) eventFilters(text func(n int) string) paths {
	return c.overHTTP("event", func(api entrance, n int) error {
		return api.send("PUT", "event/fire/e?node="+url.QueryEscape(text(n)), "")
	})
}

func (c *cluster) memberFilters(text func(n int) string) paths {
	return paths{"local RPC": func(n int) error { return c.local("members-filtered", object{"Name": text(n)}) }}
}

// expressions returns all ways to use an expression.
func (c *cluster) expressions(text expression) paths {
	return joined(c.filters(text), c.readBack(c.selectors(text), func(n int) (string, string) {
		return "acl/binding-rules?authmethod=rules", `"Description":"` + c.lastName() + `","AuthMethod":"rules","Selector":` + toJSON(text("value.a", n))
	}))
}

// filters returns all ways to apply a filter.
func (c *cluster) filters(text expression) paths {
	get := func(api entrance, path, selector string, n int) error {
		return api.send("GET", path+"filter="+url.QueryEscape(text(selector, n)), "")
	}
	client := entrance{agent: c.client}
	return labelled("filter", joined(
		paths{"agent": func(n int) error { return get(client, "agent/services?", "ID", n) }},
		c.ifSlow(paths{
			"cache":  func(n int) error { return get(client, "health/service/web?cached&", "Node.ID", n) },
			"stream": func(n int) error { return get(client, "health/service/web?index=1&wait=1ms&", "Node.ID", n) },
		}),
		c.overHTTP("catalog", func(api entrance, n int) error { return get(api, "catalog/nodes?", "ID", n) }),
		c.ifSlow(c.overRPC("Catalog.ListNodes", func(n int) object { return object{"Filter": text("ID", n)} })),
	))
}

// selectors returns all ways to store the selector of a binding rule.
func (c *cluster) selectors(text expression) paths {
	rule := func(n int) object {
		return object{"Description": c.newName(), "AuthMethod": "rules", "BindType": "service", "BindName": "web", "Selector": text("value.a", n)}
	}
	return labelled("selector", joined(
		c.overHTTP("API", func(api entrance, n int) error { return api.send("PUT", "acl/binding-rule", rule(n)) }),
		c.ifSlow(c.overRPC("ACL.BindingRuleSet", func(n int) object { return object{"BindingRule": rule(n)} })),
	))
}
