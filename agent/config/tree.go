package config

import (
	"cmp"
	"fmt"
	"maps"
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
// must not be printed.
type treeNode struct {
	kind  nodeKind
	place place // where the value was written

	str     string
	boolean bool
	integer int64
	number  float64 // of a floatNode and of an intNode
	list    []*treeNode
	index   int // for messages: the position of a list item in its source, before lists were merged

	keys []string // the keys of an object, in the order of the source
	obj  map[string]*treeNode
	// written has all keys of an object as the parser read them, including repeated keys. See resolveRepeated.
	written []writtenKey

	fault          string // if the node defines a health check that cannot be used: the reason
	oldKey         string // the key that the user wrote, if the value was moved to a newer key
	fromJSON       bool   // this floatNode is from JSON, so it may be truncated where a whole number is needed
	repeatedBlocks bool   // a list of HCL blocks with the same name
	hasLabel       bool   // an HCL block with a label, which is its only key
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
		return strconv.FormatFloat(n.number, 'f', -1, 64)
	}
	return "the default"
}

func newString(s string, at place) *treeNode { return &treeNode{kind: stringNode, place: at, str: s} }

func newInt(i int64, at place) *treeNode {
	return &treeNode{kind: intNode, place: at, integer: i, number: float64(i)}
}

func newList(at place, items ...*treeNode) *treeNode {
	return &treeNode{kind: listNode, place: at, list: items}
}

func newObject(at place) *treeNode {
	return &treeNode{kind: objectNode, place: at, obj: map[string]*treeNode{}}
}

// set sets key to v.
func (n *treeNode) set(key string, v *treeNode) {
	if _, ok := n.obj[key]; !ok {
		n.keys = append(n.keys, key)
	}
	n.obj[key] = v
}

// add is like set, and also records the key in n.written. Parsers use it.
func (n *treeNode) add(key string, v *treeNode) {
	n.written = append(n.written, writtenKey{key, v})
	n.set(key, v)
}

func (n *treeNode) remove(key string) {
	delete(n.obj, key)
	if i := slices.Index(n.keys, key); i >= 0 {
		n.keys = slices.Concat(n.keys[:i], n.keys[i+1:]) // a caller may range over the old keys
	}
}

// get returns the value at a path such as "ports.http", or nil if it is not set.
func (n *treeNode) get(path string) *treeNode {
	for part := range strings.SplitSeq(path, ".") {
		if n == nil || n.kind != objectNode {
			return nil
		}
		n = n.obj[part]
	}
	return n
}

// put sets the value at a path such as "ports.http", and creates missing objects on the way.
func (n *treeNode) put(path string, v *treeNode) {
	parts := strings.Split(path, ".")
	for _, part := range parts[:len(parts)-1] {
		child := n.obj[part]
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
	if i := strings.LastIndexByte(path, '.'); i >= 0 {
		if n = n.get(path[:i]); n == nil {
			return
		}
		path = path[i+1:]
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
		return len(n.list) == 0
	}
	return n.kind == nullNode
}

// isTrue reports whether the value at a path is true.
func (n *treeNode) isTrue(path string) bool { return cmp.Or(n.get(path), &treeNode{}).boolean }

// clone copies the parts of n that merge may change.
func clone(n *treeNode) *treeNode {
	c := *n
	c.list, c.keys, c.obj = slices.Clone(n.list), slices.Clone(n.keys), maps.Clone(n.obj)
	for key, value := range c.obj {
		c.obj[key] = clone(value)
	}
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
		return n.number
	case listNode:
		out := make([]any, len(n.list))
		for i, item := range n.list {
			out[i] = item.raw(f)
		}
		return out
	case objectNode:
		out := make(map[string]any, len(n.obj))
		for key, item := range n.obj {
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
	for _, key := range src.keys {
		value := src.obj[key]
		child := f.children[key]
		old := dst.obj[key]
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
			old.list = append(old.list, value.list...)
			old.place = value.place
		case kindMap, kindObjectMap:
			for _, k := range value.keys {
				old.set(k, value.obj[k])
			}
			old.place = value.place
		case kindObject:
			merge(child, old, value)
		default:
			dst.set(key, value)
		}
	}
}
