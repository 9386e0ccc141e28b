package config

import (
	"cmp"
	"slices"
	"strings"
)

// resolveRepeated resolves keys that appear twice in one object, in n and below it. As in Consul, the lists and blocks
// of an HCL file are joined, and otherwise the last value wins. No value is dropped without a message.
//
// f is the schema of n, or nil if n may have any keys. Keys of the schema are case-insensitive; free-form keys are not.
func (p *problems) resolveRepeated(f *field, n *treeNode, path string, isHCL bool) {
	for _, item := range n.list() {
		p.resolveRepeated(f, item, path, isHCL)
	}
	if n.kind != objectNode {
		return
	}
	// Build the object from all keys as the parser read them, including the repeated ones.
	written := n.parts().written
	if written == nil {
		return
	}
	n.extra.keys, n.extra.written = n.extra.keys[:0], nil
	clear(n.extra.obj)
	headers := map[string]string{} // the first spelling of each name, by the name in lower case
	for _, w := range written {
		key, value, child := w.key, w.value, f.child(w.key)
		if child != nil && f.kind != kindObjectMap {
			key = strings.ToLower(key)
		}
		if f != nil && f.path == "http_config.response_headers" { // header names are case-insensitive too
			key = cmp.Or(headers[strings.ToLower(key)], key)
			headers[strings.ToLower(key)] = key
		}
		path := subPath(path, key)
		p.resolveRepeated(child, value, path, isHCL)
		switch previous := n.at(key); {
		case previous == nil:
		case isHCL && previous.isListOrObject() && value.isListOrObject(): // join them in one list
			blocks := previous.repeatedBlocks || previous.kind == objectNode || value.kind == objectNode
			joined := previous
			if joined.kind != listNode {
				joined = newList(previous.place, previous)
			}
			joined.appendItems(value.items()...)
			joined.repeatedBlocks, value = blocks, joined
		default:
			p.reportReplaced(child, previous, value, path)
		}
		n.set(key, value)
	}
}

// child returns the schema of a key of f, or nil if it has none. f may be nil. In a map of objects, every key is valid, and
// its value has the keys that the schema lists below f.
func (f *field) child(key string) *field {
	switch {
	case f == nil:
		return nil
	case f.kind == kindObjectMap:
		return &field{path: f.path, kind: kindObject, children: f.children}
	}
	return f.children[strings.ToLower(key)]
}

// isListOrObject reports whether n is a list or an object.
func (n *treeNode) isListOrObject() bool { return n.kind == listNode || n.kind == objectNode }

// items returns the items of a list. Any other value counts as a list with one item.
func (n *treeNode) items() []*treeNode {
	if n.kind == listNode {
		return n.list()
	}
	return []*treeNode{n}
}

// reportReplaced adds a message that oldValue is lost, because its key appears again with newValue.
// f is the schema of the key, or nil for a free-form key.
func (p *problems) reportReplaced(f *field, oldValue, newValue *treeNode, path string) {
	const twice = "%s: key %.128q is written twice"
	wantsList := f != nil && f.kind == kindList
	switch {
	case oldValue.kind == nullNode, oldValue.isListOrObject() && len(oldValue.list())+len(oldValue.keys()) == 0,
		oldValue.equal(newValue):
		// Nothing is lost: the dropped value is empty, or equal to the last one.
	case !oldValue.isListOrObject() && !wantsList:
		p.report(repeatedValue, f, twice+"; the agent ignores the one at %s", newValue.place, path, oldValue.place)
	case oldValue.protects(path):
		p.report(lostProtection, f, twice+", and the one at %s would be ignored: merge them", newValue.place, path, oldValue.place)
	default:
		c := repeatedBlock.consequenceAt(f)
		c.fallback = "ignores the one at " + oldValue.place.String()
		p.add(c, twice+": merge them", newValue.place, path)
	}
}

// protects reports whether n, the value at path, is or contains a security setting (flag P in schemaTable).
func (n *treeNode) protects(path string) bool {
	inKey := func(key string) bool { return n.at(key).protects(subPath(path, key)) }
	inItem := func(item *treeNode) bool { return item.protects(path) }
	return schema().hasProtectedPath(path) || slices.ContainsFunc(n.keys(), inKey) || slices.ContainsFunc(n.list(), inItem)
}

// warnOfEmptied warns about each security setting in merged that nextSource removes. An empty string replaces a value, as
// in Consul, but it often comes from a template with an unset variable. f is the schema of both objects.
func (p *problems) warnOfEmptied(f *field, merged, nextSource *treeNode) {
	for _, key := range merged.keys() {
		child, oldValue, newValue := f.child(key), merged.at(key), nextSource.at(key)
		// merge replaces an audit sink as a whole, so a key that the new sink lacks is removed too. The map of all sinks has the
		// same path as a single sink, but another kind: see child.
		if isSink := f.path == "audit.sink" && f.kind == kindObject; isSink && newValue == nil {
			newValue = newString("", nextSource.place)
		}
		switch {
		case child == nil, newValue == nil, child.later: // later: Lictor does not implement the key
		case child.isBlock():
			p.warnOfEmptied(child, oldValue, newValue)
		case child.protects && newValue.kind == stringNode && newValue.isEmpty() && !oldValue.isEmpty():
			p.report(questionableProtection, child,
				"%s: an empty or missing value removes the value of %q that is set at %s", newValue.place, child.path, oldValue.place)
		}
	}
}
