package config

import (
	"reflect"
	"slices"
	"strings"
)

// settleRepeated decides about the keys that stand twice in one object, in n and below it. As in Consul, the lists and
// blocks of an HCL file are joined, and otherwise the last value counts. No value is dropped without a message.
//
// f is the schema of n, or nil if n may have any keys. Only the keys of the schema are the same in any case.
func (p *problems) settleRepeated(f *field, n *treeNode, path string, hcl bool) {
	for _, item := range n.list {
		p.settleRepeated(f, item, path, hcl)
	}
	if n.kind != objectNode {
		return
	}
	written := n.written
	n.keys, n.obj, n.written = nil, make(map[string]*treeNode, len(written)), nil
	for _, w := range written {
		key, value, child := w.key, w.value, f.child(w.key)
		if child != nil && f.kind != kindObjectMap {
			key = strings.ToLower(key)
		}
		if f != nil && f.path == "http_config.response_headers" { // the names of headers are the same in any case, too
			if i := slices.IndexFunc(n.keys, func(k string) bool { return strings.EqualFold(k, key) }); i >= 0 {
				key = n.keys[i]
			}
		}
		path := strings.TrimPrefix(path+"."+key, ".")
		p.settleRepeated(child, value, path, hcl)
		switch before := n.obj[key]; {
		case before == nil:
		case hcl && before.holdsMore() && value.holdsMore():
			blocks := before.blocks || before.kind == objectNode || value.kind == objectNode
			value = &treeNode{kind: listNode, place: before.place, blocks: blocks, list: append(before.items(), value.items()...)}
		default:
			p.replaced(child, before, value, path)
		}
		n.set(key, value)
	}
}

// child returns the schema of a key of f, or nil if it has none. f may be nil.
func (f *field) child(key string) *field {
	switch {
	case f == nil:
		return nil
	case f.kind == kindObjectMap:
		return &field{path: f.path, kind: kindObject, children: f.children}
	}
	return f.children[strings.ToLower(key)]
}

// holdsMore reports whether n is a list or an object.
func (n *treeNode) holdsMore() bool { return n.kind == listNode || n.kind == objectNode }

// items returns the items of a list. An object is a list with one item.
func (n *treeNode) items() []*treeNode {
	if n.kind == listNode {
		return n.list
	}
	return []*treeNode{n}
}

// replaced reports that the value of a key is dropped, because the key stands again. f is nil for a key of a map.
func (p *problems) replaced(f *field, dropped, last *treeNode, path string) {
	const twice = "%s: key %.128q is written twice"
	switch {
	case dropped.kind == nullNode, dropped.holdsMore() && len(dropped.list)+len(dropped.keys) == 0, reflect.DeepEqual(dropped.raw(nil), last.raw(nil)):
	case !dropped.holdsMore() && (f == nil || f.kind != kindList): // a later file may replace it, too
		p.warnf(twice+"; the agent ignores the one at %s", last.place, path, dropped.place)
	case dropped.protects(path):
		p.errorf(twice+", and the one at %s would not count: join them", last.place, path, dropped.place)
	default:
		p.faultf(twice+": join them; the agent ignores the one at %s", last.place, path, dropped.place)
	}
}

// protects reports whether n, the value at path, is or contains a setting that protects something.
func (n *treeNode) protects(path string) bool {
	return isBelow(path, protecting) || slices.ContainsFunc(n.keys, func(key string) bool { return n.obj[key].protects(path + "." + key) })
}
