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
)

// This file defines the requests ("questions") that a rehearsal sends to both sides, the cluster and Lictor, and the kinds of objects in
// the answers.

// object is a decoded JSON object.
type object = map[string]any

// question is a GET request that both the cluster and Lictor get. Its answer has objects of one kind.
type question struct {
	kind        *kind
	path, query string
}

// findsNothing reports whether err only means that the object does not exist. Some releases answer with 403 for a missing
// token or policy.
func (q question) findsNothing(err error) bool {
	isMissing := status(err) == http.StatusNotFound || isUnknownToken(err)
	return q.kind.errorIfMissing && isMissing
}

// kind describes one kind of object, such as nodes, and how to find such objects in an answer.
type kind struct {
	name string // in the plural. Kinds with the same name have the same objects, which are counted once
	// id returns a text that is unique among the objects of one answer. The report names an object by its label or, if label
	// is nil, by its id.
	id, label func(object) string
	// objects extracts the objects from an answer. If objects is nil, the answer is a list of objects, or a single object.
	objects func(answer any) []object
	// hasUnindexedParts means that an object has parts without a Raft index. Only the index of the whole answer then shows
	// whether the object may have changed.
	hasUnindexedParts bool
	// errorIfMissing means that the answer is an error, and not an empty list, if nothing matches. That holds for KV keys, and for
	// all requests for one object.
	errorIfMissing bool
	// detail is the path at which one object is read in full, because lists omit fields. The object's id is appended to the path.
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
	keys     = &kind{name: "keys", id: field("Key"), errorIfMissing: true}
	nodes    = &kind{name: "nodes", id: field("Node")}
	services = &kind{name: "services", id: field("Name"), objects: serviceNames, hasUnindexedParts: true}
	catalog  = &kind{name: "instances", id: onNode("ServiceID"), hasUnindexedParts: true}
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
	aclTokens.name, policies.name, roles.name, authMethods.name, bindingRules.name, filteredLists, signed.name,
}

// followUps returns the follow-up questions for the object of a list that has the given id.
func (k *kind) followUps(id string) []question {
	if k == services {
		return []question{{health, "/v1/health/service/" + id, ""}, {catalog, "/v1/catalog/service/" + id, ""}}
	}
	if k.detail == "" {
		return nil
	}
	return []question{{&kind{name: k.name, id: k.id, label: k.label, errorIfMissing: true}, k.detail + id, ""}}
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
		// The lists of these kinds omit fields. A Lictor client fills in empty values where the list of an old Consul server
		// has no field, so empty fields are dropped on both sides.
		if k.detail != "" {
			maps.DeleteFunc(o, func(_ string, v any) bool { return isEmpty(v) })
		}
		out[k.id(o)] = o
	}
	return out
}

// serviceNames converts the map of services to objects. It sorts the tags, because their order does not matter.
func serviceNames(answer any) (all []object) {
	byName, _ := answer.(object)
	for name, v := range byName {
		tags, _ := v.([]any)
		slices.SortFunc(tags, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		all = append(all, object{"Name": name, "Tags": tags})
	}
	return all
}

// survivesInPath reports whether a name reaches the agent unchanged as the end of a URL path. Consul redirects or refuses other
// names, and a name that is not UTF-8 was already altered by JSON.
func survivesInPath(name string) bool {
	clean := path.Clean("/" + name)
	isCleanPath := clean == "/"+name || clean+"/" == "/"+name
	hasUnprintable := strings.ContainsFunc(name, func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) })
	return isCleanPath && !hasUnprintable && name != "/" && name == strings.TrimSpace(name)
}

// sizedKey is a KV key with its approximate size in an answer, in bytes.
type sizedKey struct {
	name string
	size int
}

// keyQuestions returns requests that together read each of sortedKeys exactly once. The keys must begin with
// prefix. keyQuestions splits them by longer prefixes until each answer has at most about limit bytes, except where a
// prefix would not survive in a URL path.
func keyQuestions(prefix string, sortedKeys []sizedKey, limit int) (questions []question) {
	wholePrefix := []question{{keys, "/v1/kv/" + prefix, "recurse"}}
	size := 0
	for _, k := range sortedKeys {
		size += k.size
	}
	if size <= limit {
		return wholePrefix
	}
	for len(sortedKeys) > 0 {
		name := sortedKeys[0].name
		if name == prefix { // this key is the prefix itself, so it gets a request of its own
			questions = append(questions, question{keys, "/v1/kv/" + name, ""})
			sortedKeys = sortedKeys[1:]
			continue
		}
		// Take the shortest longer prefix of the first key that survives in a URL path, and split off the n keys that begin with it.
		end := len(prefix) + 1
		for ; !survivesInPath(name[:end]); end++ {
			if end == len(name) {
				return wholePrefix
			}
		}
		n := 1
		for n < len(sortedKeys) && strings.HasPrefix(sortedKeys[n].name, name[:end]) {
			n++
		}
		questions = append(questions, keyQuestions(name[:end], sortedKeys[:n], limit)...)
		sortedKeys = sortedKeys[n:]
	}
	return questions
}
