package config

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

type nodeKind uint8

const (
	nullNode nodeKind = iota
	stringNode
	boolNode
	intNode
	floatNode
	listNode
	objectNode
)

func (k nodeKind) String() string {
	return [...]string{"null", "a string", "a boolean", "a whole number", "a number with a fraction", "a list", "an object"}[k]
}

// treeNode is one value in a configuration source. It may contain a secret in clear text, so it
// must not be printed. A file can have millions of scalars, so whatever they do not need is in extra.
type treeNode struct {
	kind           nodeKind
	boolean        bool
	fromJSON       bool  // this floatNode is from JSON, so it may be truncated where a whole number is needed
	repeatedBlocks bool  // a list of HCL blocks with the same name
	index          int32 // for messages: the position of a list item in its source, before lists were merged
	place          place // where the value was written

	str     string
	integer int64 // of an intNode; a floatNode has its bits here: see number

	extra *nodeParts // may be nil: read it with parts, and change it with edit
}

// nodeParts is the content of a list or an object, and what is rarely known about a value.
type nodeParts struct {
	list []*treeNode

	keys []string // the keys of an object, in the order of the source
	obj  map[string]*treeNode
	// written has all keys of an object as the parser read them, including repeated keys. See resolveRepeated.
	written []writtenKey

	fault    string // if the node defines a health check that cannot be used: the reason
	oldKey   string // the key that the user wrote, if the value was moved to a newer key
	hasLabel bool   // an HCL block with a label, which is its only key
}

// noParts is never changed.
var noParts nodeParts

// parts returns the parts of n for reading.
func (n *treeNode) parts() *nodeParts { return cmp.Or(n.extra, &noParts) }

// edit returns the parts of n for changing.
func (n *treeNode) edit() *nodeParts {
	if n.extra == nil {
		n.extra = &nodeParts{}
	}
	return n.extra
}

func (n *treeNode) list() []*treeNode { return n.parts().list }
func (n *treeNode) keys() []string    { return n.parts().keys }

// at returns the value of a key of an object, or nil.
func (n *treeNode) at(key string) *treeNode { return n.parts().obj[key] }

// number returns the value of an intNode or a floatNode.
func (n *treeNode) number() float64 {
	if n.kind == floatNode {
		return math.Float64frombits(uint64(n.integer))
	}
	return float64(n.integer)
}

type writtenKey struct {
	key   string
	value *treeNode
}

// place is the position of a value, for error messages.
type place struct {
	file string // a path, or a flag such as "flag -node"
	line int    // 0 for a flag
}

func (p place) String() string {
	if p.line == 0 {
		return p.file
	}
	return fmt.Sprintf("%s:%d", p.file, p.line)
}

// text returns the value for a message. It must not be called for a secret.
func (n *treeNode) text() string {
	switch n.kind {
	case stringNode:
		return strconv.Quote(n.str)
	case boolNode:
		return strconv.FormatBool(n.boolean)
	case intNode, floatNode:
		return strconv.FormatFloat(n.number(), 'f', -1, 64)
	}
	return "the default"
}

func newString(s string, at place) *treeNode { return &treeNode{kind: stringNode, place: at, str: s} }

func newInt(i int64, at place) *treeNode { return &treeNode{kind: intNode, place: at, integer: i} }

func newFloat(f float64, at place) *treeNode {
	return &treeNode{kind: floatNode, place: at, integer: int64(math.Float64bits(f))}
}

func newList(at place, items ...*treeNode) *treeNode {
	n := &treeNode{kind: listNode, place: at}
	n.appendItems(items...)
	return n
}

func newObject(at place) *treeNode { return &treeNode{kind: objectNode, place: at} }

// appendItems appends to a list.
func (n *treeNode) appendItems(items ...*treeNode) {
	if len(items) > 0 {
		n.edit().list = append(n.list(), items...)
	}
}

// set sets key to v.
func (n *treeNode) set(key string, v *treeNode) {
	parts := n.edit()
	if parts.obj == nil {
		parts.obj = map[string]*treeNode{}
	}
	if _, ok := parts.obj[key]; !ok {
		parts.keys = append(parts.keys, key)
	}
	parts.obj[key] = v
}

// add is like set, and also records the key in written. Parsers use it.
func (n *treeNode) add(key string, v *treeNode) {
	n.edit().written = append(n.parts().written, writtenKey{key, v})
	n.set(key, v)
}

func (n *treeNode) remove(key string) {
	if n.at(key) != nil {
		n.removeIf(func(other string) bool { return other == key })
	}
}

// removeIf calls unwanted for each key of an object, and removes those for which it returns true.
func (n *treeNode) removeIf(unwanted func(key string) bool) {
	parts := n.edit()
	parts.keys = slices.DeleteFunc(slices.Clone(parts.keys), func(key string) bool { // a caller may range over the old keys
		if !unwanted(key) {
			return false
		}
		delete(parts.obj, key)
		return true
	})
}

// maxPath is the length at which subPath cuts a path. Messages show less, and the paths of the schema are shorter.
const maxPath = 256

// subPath returns the path of a key in the object at path. It cuts a long path, because each key below would copy it.
func subPath(path, key string) string {
	switch {
	case len(path) >= maxPath:
		return path[:maxPath]
	case path == "":
		return key
	}
	return path + "." + key
}

// equal reports whether two nodes have the same value.
func (n *treeNode) equal(other *treeNode) bool {
	if other == nil || n.kind != other.kind {
		return false
	}
	switch n.kind {
	case stringNode:
		return n.str == other.str
	case boolNode:
		return n.boolean == other.boolean
	case intNode, floatNode:
		return n.integer == other.integer
	}
	return slices.EqualFunc(n.list(), other.list(), (*treeNode).equal) && maps.EqualFunc(n.parts().obj, other.parts().obj, (*treeNode).equal)
}

// get returns the value at a path such as "ports.http", or nil if it is not set.
func (n *treeNode) get(path string) *treeNode {
	for part := range strings.SplitSeq(path, ".") {
		if n == nil || n.kind != objectNode {
			return nil
		}
		n = n.at(part)
	}
	return n
}

// put sets the value at a path such as "ports.http", and creates missing objects on the way.
func (n *treeNode) put(path string, v *treeNode) {
	parts := strings.Split(path, ".")
	for _, part := range parts[:len(parts)-1] {
		child := n.at(part)
		if child == nil || child.kind != objectNode {
			child = newObject(v.place)
			n.set(part, child)
		}
		n = child
	}
	n.set(parts[len(parts)-1], v)
}

// drop removes the value at a path such as "ports.http".
func (n *treeNode) drop(path string) {
	if parent, name, found := strings.CutLast(path, "."); found {
		if n = n.get(parent); n == nil {
			return
		}
		path = name
	}
	n.remove(path)
}

// stringAt returns the string at a path, or "".
func (n *treeNode) stringAt(path string) string { return cmp.Or(n.get(path), &treeNode{}).str }

// isEmpty reports whether n is null, a string of only white space, or a list without items.
func (n *treeNode) isEmpty() bool {
	switch n.kind {
	case stringNode:
		return strings.TrimSpace(n.str) == ""
	case listNode:
		return len(n.list()) == 0
	}
	return n.kind == nullNode
}

// isTrue reports whether the value at a path is true.
func (n *treeNode) isTrue(path string) bool { return cmp.Or(n.get(path), &treeNode{}).boolean }

// clone copies the parts of n that merge may change.
func clone(n *treeNode) *treeNode {
	c := *n
	if n.extra == nil {
		return &c
	}
	parts := *n.extra
	parts.list, parts.keys, parts.obj = slices.Clone(parts.list), slices.Clone(parts.keys), maps.Clone(parts.obj)
	for key, value := range parts.obj {
		parts.obj[key] = clone(value)
	}
	c.extra = &parts
	return &c
}

// raw converts n to maps, lists and scalars, for the parsers of services, checks and
// watches. It leaves out keys that are not implemented (field.later). f is the schema of n,
// or nil if n may have any keys.
func (n *treeNode) raw(f *field) any {
	switch n.kind {
	case stringNode:
		return n.str
	case boolNode:
		return n.boolean
	case intNode:
		return n.integer
	case floatNode:
		return n.number()
	case listNode:
		out := make([]any, len(n.list()))
		for i, item := range n.list() {
			out[i] = item.raw(f)
		}
		return out
	case objectNode:
		out := make(map[string]any, len(n.keys()))
		for key, item := range n.parts().obj {
			var child *field
			if f != nil {
				child = f.children[key]
			}
			if child == nil || !child.later {
				out[key] = item.raw(child)
			}
		}
		return out
	}
	return nil
}

// merge adds src to dst. Scalars in src replace those in dst, and lists are appended. Maps and
// objects are merged key by key. f is the schema of both.
func merge(f *field, dst, src *treeNode) {
	for _, key := range src.keys() {
		value := src.at(key)
		child := f.children[key]
		old := dst.at(key)
		// The type of a key without effect is not checked, so an object may follow a value that is none.
		if old == nil || child == nil || value.kind == objectNode && old.kind != objectNode {
			dst.set(key, clone(value))
			continue
		}
		kind := child.kind
		if child.isCAConfig() && old.kind == objectNode { // merge, because the CA's private key is often set in a separate file
			kind = kindMap
		}
		switch kind {
		case kindList, kindObjects:
			old.appendItems(value.list()...)
			old.place = value.place
		case kindMap, kindObjectMap:
			for _, k := range value.keys() {
				old.set(k, value.at(k))
			}
			old.place = value.place
		case kindObject:
			merge(child, old, value)
		default:
			dst.set(key, value)
		}
	}
}
