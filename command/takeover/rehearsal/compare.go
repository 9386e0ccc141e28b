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

// This file compares two JSON answers about an object, field by field, and decides whether a difference is real or comes
// from a write during the rehearsal.

// mismatch is a field in which two answers about an object differ.
type mismatch struct {
	field           string // such as "Checks.web.Status"; "" if one side lacks the object
	cluster, lictor string // as the report shows them
}

// userMaps are the fields that hold maps with user-defined keys. In these maps, a missing key is a real difference, and
// never a difference between releases.
var userMaps = []string{"Meta", "NodeMeta", "ServiceMeta", "TaggedAddresses", "ServiceTaggedAddresses", "Header", "Config"}

// unsaved lists, for each kind of object, the fields that a snapshot does not preserve. They are not compared.
type unsaved map[string][]string

// newUnsaved returns the fields to leave out. nodesLackIndexes says that the snapshot lacks the Raft indexes of nodes, so that a
// restored node has other indexes than in the cluster.
func newUnsaved(nodesLackIndexes bool) unsaved {
	u := unsaved{aclTokens.name: {"LastUsed", "UsesKnownSince"}}
	if nodesLackIndexes {
		u[nodes.name], u[health.name] = []string{"CreateIndex", "ModifyIndex"}, []string{"Node.CreateIndex", "Node.ModifyIndex"}
	}
	return u
}

// mismatches compares what the cluster and Lictor say about an object. An argument is nil if that side lacks the object.
func (u unsaved) mismatches(k *kind, cluster, lictor object) (found []mismatch) {
	if (cluster == nil) != (lictor == nil) {
		exists := map[bool]string{true: "exists", false: "missing"}
		return []mismatch{{"", exists[cluster != nil], exists[lictor != nil]}}
	}
	if !reflect.DeepEqual(cluster, lictor) {
		walk(nil, cluster, lictor, fixedKeys, &found)
	}
	slices.SortFunc(found, func(a, b mismatch) int { return strings.Compare(a.field, b.field) })
	return slices.DeleteFunc(found, func(m mismatch) bool { return slices.Contains(u[k.name], m.field) })
}

// keyKind says who chooses the keys of an object.
type keyKind int

const (
	fixedKeys keyKind = iota
	userKeys          // users do, as in Meta
)

func keysOfField(name string) keyKind {
	if slices.Contains(userMaps, name) {
		return userKeys
	}
	return fixedKeys
}

// walk compares two values at a path, and appends their mismatches to found. A field that only Lictor has is ignored, because a later
// release has added it. With userKeys, a key that only Lictor has is a mismatch.
func walk(path []string, cluster, lictor any, keys keyKind, found *[]mismatch) {
	// The health of an instance has a list of checks. Compare them by their IDs, and not by their positions.
	if len(path) == 1 && path[0] == "Checks" {
		if a, b := byCheckID(cluster), byCheckID(lictor); len(a)+len(b) > 0 {
			cluster, lictor, keys = a, b, userKeys
		}
	}
	a, aIsObject := cluster.(object)
	b, bIsObject := lictor.(object)
	listA, _ := cluster.([]any)
	listB, _ := lictor.([]any)
	switch {
	case aIsObject && bIsObject:
		for name, v := range a {
			walk(append(path, name), v, b[name], keysOfField(name), found)
		}
		for name, v := range b {
			if _, known := a[name]; !known && keys == userKeys {
				walk(append(path, name), nil, v, fixedKeys, found)
			}
		}
	case len(listA) > 0 && len(listA) == len(listB):
		for i := range listA {
			walk(append(path, strconv.Itoa(i)), listA[i], listB[i], fixedKeys, found)
		}
	case !reflect.DeepEqual(cluster, lictor) && !(isEmpty(cluster) && isEmpty(lictor)):
		*found = append(*found, mismatch{strings.Join(path, "."), displayValue(path, cluster), displayValue(path, lictor)})
	}
}

// byCheckID converts a list of checks to an object with their IDs as keys, because the order of checks does not matter.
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

// isEmpty reports whether v is a zero value. Releases differ in how they encode zero values, and some omit the field.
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

// publicFields lists the fields whose string values the report shows. Any other string may be a secret: the values of keys,
// tokens, metadata, the output and the definition of checks, and the settings of auth methods.
var publicFields = []string{
	"Node", "Address", "Datacenter", "Name", "Status", "Type", "Kind",
	"Service", "ServiceID", "ServiceName", "ServiceAddress", "ServiceKind",
	"CheckID", "Behavior", "TTL", "CreateTime", "ExpirationTime", "AuthMethod",
}

// displayValue returns the value at a path as the report shows it. To keep secrets out of the report, it shows only numbers, booleans
// and the strings in publicFields, and none of these inside a map of userMaps.
func displayValue(path []string, v any) string {
	inUserMap := slices.ContainsFunc(path, func(name string) bool { return slices.Contains(userMaps, name) })
	isFalseOrZero := v == false || v == json.Number("0")
	if isEmpty(v) && !isFalseOrZero {
		return "empty"
	}
	switch v := v.(type) {
	case json.Number, bool:
		if !inUserMap {
			return fmt.Sprint(v)
		}
	case string:
		if !inUserMap && slices.Contains(publicFields, path[len(path)-1]) {
			return fmt.Sprintf("%.100q", v)
		}
	case []any:
		return fmt.Sprintf("a list of %d", len(v))
	}
	return "(not shown)"
}

// highestIndex returns the highest value of an index, such as ModifyIndex, in an object and its parts.
func highestIndex(v any, index string) (highest uint64) {
	switch v := v.(type) {
	case object:
		if n, ok := v[index].(json.Number); ok {
			highest, _ = strconv.ParseUint(string(n), 10, 64) // 0 if it is no index
		}
		for name, field := range v {
			if !slices.Contains(userMaps, name) {
				highest = max(highest, highestIndex(field, index))
			}
		}
	case []any:
		for _, element := range v {
			highest = max(highest, highestIndex(element, index))
		}
	}
	return highest
}

// suspect is an object for which the cluster's answer differs from Lictor's answer with the first snapshot.
type suspect struct {
	id               string
	cluster, inFirst object // the object in the cluster and in the first snapshot; nil if it does not exist there
	answerIndex      uint64 // the Raft index of the cluster's whole answer
}

// maxSkew is the clock skew that is tolerated between this machine and the servers.
const maxSkew = time.Minute

// judge decides whether a suspect really differs. inSecond is the object in the second snapshot, and firstIndex is the Raft index
// of the first snapshot. There are three outcomes:
//   - confirmed is not empty: these fields really differ.
//   - changing is true: the object cannot be compared, because the snapshots may both lack the version that the cluster returned.
//   - Neither: the object is the same on both sides.
func (u unsaved) judge(k *kind, s suspect, inSecond object, firstIndex uint64) (confirmed []mismatch, changing bool) {
	secondMismatches := u.mismatches(k, s.cluster, inSecond)
	if len(secondMismatches) == 0 { // the second snapshot agrees with the cluster, so a write explains the difference
		return nil, false
	}
	// A token expires without a write, so no index shows that change. A token that has expired, or is about to, is not
	// compared.
	for _, o := range []object{s.cluster, s.inFirst, inSecond} {
		expires, err := time.Parse(time.RFC3339, text(o, "ExpirationTime"))
		if err == nil && !expires.IsZero() && time.Until(expires) < maxSkew {
			return nil, true
		}
	}
	if s.mayBeBetweenSnapshots(k, inSecond, firstIndex) {
		return nil, true
	}
	// A field really differs if neither snapshot has the cluster's value. Report the mismatch with the snapshot that should have
	// had that value: the second one if the object was written after the first, and otherwise the first.
	writtenAfterFirst := highestIndex(s.cluster, "ModifyIndex") > firstIndex
	for _, firstMismatch := range u.mismatches(k, s.cluster, s.inFirst) {
		i := slices.IndexFunc(secondMismatches, func(m mismatch) bool { return m.field == firstMismatch.field })
		switch {
		case i < 0: // the second snapshot has the cluster's value
		case writtenAfterFirst:
			confirmed = append(confirmed, secondMismatches[i])
		default:
			confirmed = append(confirmed, firstMismatch)
		}
	}
	// If nothing is confirmed, the cluster's version has some fields from each snapshot, so it lies between the two.
	return confirmed, len(confirmed) == 0
}

// mayBeBetweenSnapshots reports, from the Raft indexes, whether the cluster's version of the object may have existed only between
// the two snapshots.
func (s suspect) mayBeBetweenSnapshots(k *kind, inSecond object, firstIndex uint64) bool {
	switch {
	case k.hasUnindexedParts && s.answerIndex > firstIndex:
		// Something in the answer has changed since the first snapshot, perhaps a part of this object that has no index of its own.
		return true
	case s.cluster == nil:
		// The cluster lacked the object. It may have been deleted, and created again before the second snapshot.
		return highestIndex(inSecond, "CreateIndex") > firstIndex
	case s.inFirst == nil:
		// The first snapshot lacks the object. It may have been created later.
		return highestIndex(s.cluster, "CreateIndex") > firstIndex
	}
	// The object may have been written after the first snapshot, and once more before the second.
	modified := highestIndex(s.cluster, "ModifyIndex")
	return modified > firstIndex && modified != highestIndex(inSecond, "ModifyIndex")
}
