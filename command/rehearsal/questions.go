package rehearsal

import (
	"fmt"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"lictor/rpc/wire"
)

// object is a decoded JSON object.
type object = map[string]any

// question is a request that both programs get. Its answer has objects of one kind.
type question struct {
	kind        *kind
	path, query string
}

// findsNothing reports whether an error is the answer that there is no such object. For tokens and policies, some releases have
// the status 403.
func (q question) findsNothing(err error) bool {
	return q.kind.single && (status(err) == http.StatusNotFound || status(err) == http.StatusForbidden && strings.Contains(err.Error(), string(wire.ErrACLNotFound)))
}

// kind is a kind of objects.
type kind struct {
	name string // in the plural. Kinds with the same name have the same objects, which are counted once
	// id returns a text that is unique among the objects of one answer. The report shows it, unless there is a label.
	id, label func(object) string
	// objects returns the objects in an answer. If it is nil, the answer is a list of them, or one.
	objects func(answer any) []object
	// joined says that an object has parts without an index, so that only the index of the whole answer tells its age.
	joined bool
	// single says that the question is for one object, or for keys: it has an error as its answer if there is none.
	single bool
	// detail is the path at which each object is read in full, because lists leave out fields. Its id follows.
	detail string
}

// text returns the text at a path in an object, or "".
func text(o object, path ...string) string {
	var v any = o
	for _, name := range path {
		parent, _ := v.(object)
		v = parent[name]
	}
	s, _ := v.(string)
	return s
}

func field(name string) func(object) string { return func(o object) string { return text(o, name) } }

func onNode(id string) func(object) string {
	return func(o object) string { return text(o, id) + " on " + text(o, "Node") }
}

var (
	keys     = &kind{name: "keys", id: field("Key"), single: true}
	nodes    = &kind{name: "nodes", id: field("Node")}
	services = &kind{name: "services", id: field("Name"), objects: serviceNames, joined: true}
	catalog  = &kind{name: "instances", id: onNode("ServiceID"), joined: true}
	health   = &kind{name: "instances", id: func(o object) string { return text(o, "Service", "ID") + " on " + text(o, "Node", "Node") }}
	checks   = &kind{name: "checks", id: onNode("CheckID")}
	sessions = &kind{name: "sessions", id: field("ID")}
	// The ID of a query is a secret: with it, anybody can run the query with its stored token.
	queries = &kind{name: "queries", id: field("ID"), label: func(o object) string {
		return strings.TrimSpace(fmt.Sprintf("%s %.8s...", text(o, "Name"), text(o, "ID")))
	}}
	aclTokens    = &kind{name: "tokens", id: field("AccessorID"), detail: "/v1/acl/token/"}
	policies     = &kind{name: "policies", id: field("ID"), label: field("Name"), detail: "/v1/acl/policy/"}
	roles        = &kind{name: "roles", id: field("ID"), label: field("Name")}
	authMethods  = &kind{name: "auth methods", id: field("Name"), detail: "/v1/acl/auth-method/"}
	bindingRules = &kind{name: "binding rules", id: field("ID")}
)

// The questions that do not depend on the data.
var (
	lists = []question{
		{nodes, "/v1/catalog/nodes", ""}, {services, "/v1/catalog/services", ""}, {checks, "/v1/health/state/any", ""},
		{sessions, "/v1/session/list", ""}, {queries, "/v1/query", ""},
	}
	aclLists = []question{
		{aclTokens, "/v1/acl/tokens", ""}, {policies, "/v1/acl/policies", ""}, {roles, "/v1/acl/roles", ""},
		{authMethods, "/v1/acl/auth-methods", ""}, {bindingRules, "/v1/acl/binding-rules", ""},
	}
)

// kindNames has the names of all kinds, in the order of the report.
var kindNames = []string{
	keys.name, nodes.name, services.name, health.name, checks.name, sessions.name, queries.name,
	aclTokens.name, policies.name, roles.name, authMethods.name, bindingRules.name,
}

// about returns the questions about an object of a list.
func (k *kind) about(id string) []question {
	if k == services {
		return []question{{health, "/v1/health/service/" + id, ""}, {catalog, "/v1/catalog/service/" + id, ""}}
	}
	if k.detail == "" {
		return nil
	}
	return []question{{&kind{name: k.name, id: k.id, label: k.label, single: true}, k.detail + id, ""}}
}

// byID returns the objects of an answer.
func (k *kind) byID(answer any) map[string]object {
	var all []object
	switch list, isList := answer.([]any); {
	case k.objects != nil:
		all = k.objects(answer)
	case isList:
		for _, v := range list {
			if o, ok := v.(object); ok {
				all = append(all, o)
			}
		}
	default:
		if o, ok := answer.(object); ok {
			all = append(all, o)
		}
	}
	out := make(map[string]object, len(all))
	for _, o := range all {
		if k.detail != "" { // a client of Lictor shows as empty what the list of an old server leaves out
			maps.DeleteFunc(o, func(_ string, v any) bool { return isEmpty(v) })
		}
		out[k.id(o)] = o
	}
	return out
}

// serviceNames turns the map of services into objects. Their tags have no order.
func serviceNames(answer any) (all []object) {
	byName, _ := answer.(object)
	for name, v := range byName {
		tags, _ := v.([]any)
		slices.SortFunc(tags, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		all = append(all, object{"Name": name, "Tags": tags})
	}
	return all
}

// askable reports whether a name arrives as it is if it is the end of a path. Consul redirects or refuses other ones, and JSON
// has changed those that are not UTF-8.
func askable(name string) bool {
	clean := path.Clean("/" + name)
	return (clean == "/"+name || clean+"/" == "/"+name) && name != "/" && name == strings.TrimSpace(name) &&
		!strings.ContainsFunc(name, func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) })
}

// sizedKey is a key, and about how many bytes it takes in an answer.
type sizedKey struct {
	name string
	size int
}

// keyQuestions returns questions for keys, which are sorted and begin with prefix. An answer has about limit bytes at most,
// unless names that are not askable prevent that. Each key is in one answer.
func keyQuestions(prefix string, all []sizedKey, limit int) (questions []question) {
	whole := []question{{keys, "/v1/kv/" + prefix, "recurse"}}
	size := 0
	for _, k := range all {
		size += k.size
	}
	if size <= limit {
		return whole
	}
	for len(all) > 0 {
		name := all[0].name
		if name == prefix {
			questions, all = append(questions, question{keys, "/v1/kv/" + name, ""}), all[1:]
			continue
		}
		end := len(prefix) + 1
		for ; !askable(name[:end]); end++ {
			if end == len(name) {
				return whole
			}
		}
		n := 1
		for n < len(all) && strings.HasPrefix(all[n].name, name[:end]) {
			n++
		}
		questions, all = append(questions, keyQuestions(name[:end], all[:n], limit)...), all[n:]
	}
	return questions
}
