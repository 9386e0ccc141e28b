package rehearsal

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// mismatch is a place in which two answers about an object differ.
type mismatch struct {
	field           string // such as "Checks.web.Status"; "" if one side lacks the object
	cluster, lictor string // as the report shows them
}

// freeMaps are the maps whose keys users choose. A missing key there is a difference in every release.
var freeMaps = []string{"Meta", "NodeMeta", "ServiceMeta", "TaggedAddresses", "ServiceTaggedAddresses", "Header", "Config"}

// unsaved has, by the name of a kind, the fields that a snapshot does not bring to the server.
type unsaved map[string][]string

func newUnsaved(undatedNodes bool) unsaved {
	u := unsaved{aclTokens.name: {"LastUsed", "UsesKnownSince"}}
	if undatedNodes {
		u[nodes.name], u[health.name] = []string{"CreateIndex", "ModifyIndex"}, []string{"Node.CreateIndex", "Node.ModifyIndex"}
	}
	return u
}

// mismatches compares what the cluster and Lictor say about an object. nil means that it does not exist.
func (u unsaved) mismatches(k *kind, cluster, lictor object) (found []mismatch) {
	if (cluster == nil) != (lictor == nil) {
		exists := map[bool]string{true: "exists", false: "missing"}
		return []mismatch{{"", exists[cluster != nil], exists[lictor != nil]}}
	}
	if !reflect.DeepEqual(cluster, lictor) {
		walk(nil, cluster, lictor, false, &found)
	}
	slices.SortFunc(found, func(a, b mismatch) int { return strings.Compare(a.field, b.field) })
	return slices.DeleteFunc(found, func(m mismatch) bool { return slices.Contains(u[k.name], m.field) })
}

// walk compares two values at a path. A field that only Lictor has came with a later release, unless users name the fields.
func walk(path []string, cluster, lictor any, named bool, found *[]mismatch) {
	if len(path) == 1 && path[0] == "Checks" { // in the health of an instance
		if a, b := byCheckID(cluster), byCheckID(lictor); len(a)+len(b) > 0 {
			cluster, lictor, named = a, b, true
		}
	}
	a, aIsObject := cluster.(object)
	b, bIsObject := lictor.(object)
	listA, _ := cluster.([]any)
	listB, _ := lictor.([]any)
	switch {
	case aIsObject && bIsObject:
		for name, v := range a {
			walk(append(path, name), v, b[name], slices.Contains(freeMaps, name), found)
		}
		for name, v := range b {
			if _, known := a[name]; !known && named {
				walk(append(path, name), nil, v, false, found)
			}
		}
	case len(listA) > 0 && len(listA) == len(listB):
		for i := range listA {
			walk(append(path, strconv.Itoa(i)), listA[i], listB[i], false, found)
		}
	case !reflect.DeepEqual(cluster, lictor) && !(isEmpty(cluster) && isEmpty(lictor)):
		*found = append(*found, mismatch{strings.Join(path, "."), shown(path, cluster), shown(path, lictor)})
	}
}

// byCheckID returns a list of checks as an object, because their order means nothing.
func byCheckID(v any) object {
	list, _ := v.([]any)
	out := object{}
	for _, c := range list {
		if o, ok := c.(object); ok {
			out[text(o, "CheckID")] = o
		}
	}
	return out
}

// isEmpty reports whether a value says nothing. Releases differ in how they write that, or leave the field out.
func isEmpty(v any) bool {
	switch v := v.(type) {
	case object:
		for _, field := range v {
			if !isEmpty(field) {
				return false
			}
		}
		return true
	case []any:
		return len(v) == 0
	}
	return v == nil || v == false || v == "" || v == json.Number("0") || v == "0s" || v == "0001-01-01T00:00:00Z"
}

// public are the fields whose texts the report shows. Any other text may be a secret: values of keys, tokens, metadata, the
// output and the definition of checks, the settings of auth methods.
var public = []string{
	"Node", "Address", "Datacenter", "Name", "Status", "Type", "Kind", "Service", "ServiceID", "ServiceName", "ServiceAddress", "ServiceKind",
	"CheckID", "Behavior", "TTL", "CreateTime", "ExpirationTime", "AuthMethod",
}

// shown returns the value at a path as the report shows it.
func shown(path []string, v any) string {
	free := slices.ContainsFunc(path, func(name string) bool { return slices.Contains(freeMaps, name) })
	if isEmpty(v) && v != false && v != json.Number("0") {
		return "empty"
	}
	switch v := v.(type) {
	case json.Number, bool:
		if !free {
			return fmt.Sprint(v)
		}
	case string:
		if !free && slices.Contains(public, path[len(path)-1]) {
			return fmt.Sprintf("%.100q", v)
		}
	case []any:
		return fmt.Sprintf("a list of %d", len(v))
	}
	return "(not shown)"
}

// newest returns the highest value of an index, such as ModifyIndex, in an object and its parts.
func newest(v any, index string) (highest uint64) {
	switch v := v.(type) {
	case object:
		if n, ok := v[index].(json.Number); ok {
			highest, _ = strconv.ParseUint(string(n), 10, 64) // 0 if it is no index
		}
		for name, field := range v {
			if !slices.Contains(freeMaps, name) {
				highest = max(highest, newest(field, index))
			}
		}
	case []any:
		for _, element := range v {
			highest = max(highest, newest(element, index))
		}
	}
	return highest
}

// suspect is an object about which the cluster says something else than Lictor does with the first snapshot.
type suspect struct {
	id              string
	cluster, before object // nil if it does not exist there
	answerIndex     uint64 // of the cluster's whole answer
}

// maxSkew is how different the clocks of this machine and of the servers may be.
const maxSkew = time.Minute

// judge returns the real mismatches of a suspect. after is the object in the second snapshot, and saved is the index of the
// first one. If there are none, changed reports whether both snapshots lack the version that the cluster has returned.
func (u unsaved) judge(k *kind, s suspect, after object, saved uint64) (real []mismatch, changed bool) {
	later := u.mismatches(k, s.cluster, after)
	if len(later) == 0 {
		return nil, false
	}
	for _, o := range []object{s.cluster, s.before, after} { // a token ends without a write
		if end, err := time.Parse(time.RFC3339, text(o, "ExpirationTime")); err == nil && !end.IsZero() && time.Until(end) < maxSkew {
			return nil, true
		}
	}
	modified := newest(s.cluster, "ModifyIndex")
	switch {
	case k.joined && s.answerIndex > saved:
		return nil, true
	case s.cluster == nil:
		changed = newest(after, "CreateIndex") > saved // it was deleted, and made again
	case s.before == nil:
		changed = newest(s.cluster, "CreateIndex") > saved
	default:
		changed = modified > saved && modified != newest(after, "ModifyIndex")
	}
	if changed {
		return nil, true
	}
	// A change between the snapshots explains a field only if one of them has the cluster's value.
	for _, m := range u.mismatches(k, s.cluster, s.before) {
		if i := slices.IndexFunc(later, func(l mismatch) bool { return l.field == m.field }); i >= 0 && modified > saved {
			real = append(real, later[i])
		} else if i >= 0 {
			real = append(real, m)
		}
	}
	return real, len(real) == 0
}
