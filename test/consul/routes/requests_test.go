package routes

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"lictor/test/consul"
)

// This file generates the requests for a route.

// plainRequests returns a request for each name and for each body.
func (r *route) plainRequests() (all []consul.Request) {
	for _, path := range r.paths {
		all = append(all, consul.Request{Path: path, Body: r.bodies[0]})
	}
	for _, body := range r.bodies[1:] {
		all = append(all, consul.Request{Path: r.paths[0], Body: body})
	}
	return all
}

// parameterRequests returns a request for each value of each parameter.
func (r *route) parameterRequests() (all []consul.Request) {
	separator := "?"
	if strings.Contains(r.paths[0], "?") {
		separator = "&"
	}
	for _, query := range r.queries {
		all = append(all, consul.Request{Path: r.paths[0] + separator + query, Body: r.bodies[0]})
	}
	return all
}

// fieldRequests returns a request for each variant of the first body. The parameter ?vary, which no agent knows, names the variant
// for messages and reasons.
func (r *route) fieldRequests(t *testing.T) (all []consul.Request) {
	if !r.variesFields {
		return nil
	}
	var body any
	if err := json.Unmarshal([]byte(r.bodies[0]), &body); err != nil {
		t.Fatalf("%s: %v", r.place, err)
	}
	vary("body", body, func(name string, variant any) {
		all = append(all, consul.Request{Path: r.paths[0] + "?vary=" + name, Body: asJSON(variant)})
	})
	return all
}

// vary calls use with each copy of v in which one value, at any depth, is missing, empty, bad, or of another type.
func vary(name string, v any, use func(name string, variant any)) {
	switch v := v.(type) {
	case string:
		use(name+":empty", "")
		use(name+":bad", "X!")
		use(name+":mistyped", []bool{true})
		return
	case float64:
		use(name+":empty", 0)
		use(name+":bad", -1)
	case bool:
		use(name+":empty", false)
	case []any:
		use(name+":empty", []any{})
		vary(name+".0", v[0], func(name string, first any) { use(name, append([]any{first}, v[1:]...)) })
	case map[string]any:
		use(name+":empty", map[string]any{})
		for _, field := range slices.Sorted(maps.Keys(v)) {
			changed := maps.Clone(v)
			delete(changed, field)
			use(name+"."+field+":missing", changed)
			vary(name+"."+field, v[field], func(name string, value any) {
				changed[field] = value
				use(name, changed)
			})
		}
	}
	use(name+":mistyped", "x")
}

// script returns a script that sends each request with the management token, and with each of the other tokens.
func (r *route) script(requests []consul.Request, tokens []string) string {
	var callers []string
	if !r.onlyRefused {
		callers = []string{""}
	}
	for _, token := range tokens {
		callers = append(callers, "\ttoken "+token+"\n")
	}
	var b strings.Builder
	for _, request := range requests {
		for _, caller := range callers {
			fmt.Fprintf(&b, "%s%s %s %s\n%s%s%s", r.before, r.method, request.Path, request.Body, caller, r.options, r.then)
		}
	}
	return b.String()
}
