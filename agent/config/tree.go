package config

import (
	"fmt"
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
	index   int // of an item, in the list of its source

	keys []string // the keys of an object, in the order of the source
	obj  map[string]*treeNode
	// written has all keys of an object as a parser has read them, also those that stand twice. See settleRepeated.
	written []writtenKey

	fault  string // of a health check: why it cannot be used
	oldKey string // the key in the source, if it was moved to a newer key
	json   bool   // a number in a JSON document
	blocks bool   // a list of HCL blocks with the same name
	label  bool   // an HCL block with a label, which is its only key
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

// text returns the value for a message. It must not be a secret.
func (n *treeNode) text() string {
	switch n.kind {
	case stringNode:
		return strconv.Quote(n.str)
	case boolNode:
		return strconv.FormatBool(n.boolean)
	case intNode:
		return strconv.FormatInt(n.integer, 10)
	}
	return "the default"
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

// add is set for parsers.
func (n *treeNode) add(key string, v *treeNode) {
	n.written = append(n.written, writtenKey{key, v})
	n.set(key, v)
}

func (n *treeNode) remove(key string) {
	if _, ok := n.obj[key]; !ok {
		return
	}
	delete(n.obj, key)
	for i, k := range n.keys {
		if k == key {
			n.keys = append(n.keys[:i:i], n.keys[i+1:]...)
			return
		}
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
