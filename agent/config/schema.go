package config

import (
	"slices"
	"strings"
	"sync"
)

// The schema is the tree of all configuration keys, with the type, the default and the flags of each. This file builds it from
// the tables in schema_table.go, which also explains the flags.

type valueKind string

const (
	kindString    valueKind = "s"
	kindSecret    valueKind = "x"
	kindBool      valueKind = "b"
	kindInt       valueKind = "i"
	kindFloat     valueKind = "f"
	kindDuration  valueKind = "d"
	kindList      valueKind = "l"
	kindOneOrList valueKind = "sl" // a later file or flag replaces the list, as it replaces a string
	kindMap       valueKind = "m"
	kindObject    valueKind = "o"
	kindObjects   valueKind = "os"
	kindObjectMap valueKind = "mo"
	kindAny       valueKind = "any"
)

// kinds says for each kind what it is called in a message ("wants a string"), and which kind of treeNode holds such a value.
var kinds = map[valueKind]struct {
	wants string
	node  nodeKind
}{
	kindString:    {"a string", stringNode},
	kindSecret:    {"a string", stringNode},
	kindBool:      {"true or false", boolNode},
	kindInt:       {"a whole number", intNode},
	kindFloat:     {"a number", floatNode},
	kindDuration:  {`a duration with a unit, such as "10s"`, stringNode},
	kindList:      {"a list of strings", listNode},
	kindOneOrList: {"a string or a list of strings", listNode},
	kindMap:       {"a map of strings", objectNode},
	kindObject:    {"an object", objectNode},
	kindObjects:   {"a list of objects", listNode},
	kindObjectMap: {"a map of objects", objectNode},
}

// field is one key of the schema.
type field struct {
	path         string
	kind         valueKind
	defaultValue *treeNode // the default; nil if there is none
	limits       string    // the range of the value; "" if there is none
	reload       bool      // a reload applies a change
	later        bool      // not implemented; setting it gives a warning. Do not rename: test/upgrade/promise uses the field
	quiet        bool      // has no effect, and gives no warning from problems.check
	vital        bool      // a wrong value prevents the start: the key has the flag V, or an object around it has V or P
	protects     bool      // the key is a security setting (flag P)
	guardRemoval bool      // a reload without the key may lower security (flag "keep")
	lictorOnly   bool      // only Lictor has this key (flag "own")
	parent       *field    // the object around the key; nil for the root
	children     map[string]*field
}

// schema returns the tree of all known keys. It must not be modified.
var schema = sync.OnceValue(func() *field {
	root := &field{kind: kindObject}
	load := func(table string, paths ...string) {
		for _, path := range paths {
			root.load(path+".", table)
		}
	}
	root.load("", schemaTable)
	load(tlsTable, "tls.defaults", "tls.internal_rpc", "tls.https", "tls.grpc")
	load(serviceTable, "service", "services")
	load(checkTable, "check", "checks", "service.check", "service.checks", "services.check", "services.checks")
	load(watchTable, "watches")
	for _, key := range slices.Concat(oldKeys, legacyTLS) {
		if root.lookup(key.old) == nil {
			replacement := root.lookup(key.replacement)
			root.add(&field{path: key.old, kind: replacement.kind, vital: replacement.vital, protects: replacement.protects})
		}
	}
	return root
})

// defaults returns the default values of schemaTable. They must not be modified. Defaults that depend
// on other keys, such as those of advertise_addr and leave_on_terminate, are in builder.build.
var defaults = sync.OnceValue(func() *treeNode {
	root := newObject(place{file: "defaults"})
	schema().walk(func(f *field) {
		if f.defaultValue != nil {
			root.put(f.path, f.defaultValue)
		}
	})
	return root
})

// load adds the keys of a table to the root f, each with a prefix. See schemaTable for the format.
func (f *field) load(prefix, table string) {
	for line := range strings.Lines(strings.TrimSpace(table)) {
		if isForManual := line[0] == '\t' || line[0] == '#' || line[0] == '\n'; isForManual {
			continue
		}
		words := strings.Fields(strings.TrimSuffix(line, "&\n"))
		key := &field{path: prefix + words[0], kind: valueKind(words[1])}
		for _, word := range words[2:] {
			switch {
			case word == "R":
				key.reload = true
			case word == "later":
				key.later = true
			case word == "quiet":
				key.quiet = true
			case word == "V":
				key.vital = true
			case word == "P":
				key.protects = true
			case word == "keep":
				key.guardRemoval = true
			case word == "own":
				key.lictorOnly = true
			case word[0] == '=':
				key.defaultValue = newString(word[1:], place{file: builtInName})
				key.defaultValue.convert(key.kind)
			default:
				key.limits = word
			}
		}
		f.add(key)
	}
}

// add adds a key to the root f. The key's parent object must already be there.
func (f *field) add(key *field) {
	parent := f
	if parentPath, _, found := strings.CutLast(key.path, "."); found {
		parent = f.lookup(parentPath)
	}
	if parent.children == nil {
		parent.children = map[string]*field{}
	}
	parent.children[key.name()] = key
	key.parent = parent
	key.lictorOnly = key.lictorOnly || parent.lictorOnly
	key.vital = key.vital || parent.vital || parent.protects
}

// lookup returns the field at a path such as "ports.http", or nil if there is no such key.
func (f *field) lookup(path string) *field {
	for part := range strings.SplitSeq(path, ".") {
		if f == nil {
			return nil
		}
		f = f.children[part]
	}
	return f
}

// walk calls fn for every field below f.
func (f *field) walk(fn func(*field)) {
	for _, child := range f.children {
		fn(child)
		child.walk(fn)
	}
}

// name returns the last part of the field's path.
func (f *field) name() string { return f.path[strings.LastIndexByte(f.path, '.')+1:] }

// isBlock reports whether the schema has keys below f.
func (f *field) isBlock() bool { return len(f.children) > 0 }

// hasNoEffect reports whether f or an object around it is not implemented (flag "later").
func (f *field) hasNoEffect() bool {
	if f == nil {
		return false
	}
	return f.later || f.parent.hasNoEffect()
}

// isEssential reports whether the agent must not start if the value of f is wrong.
func (f *field) isEssential() bool { return f.vital || f.protects }

// isProtected reports whether f or one of its parents has the flag P.
func (f *field) isProtected() bool {
	if f == nil {
		return false
	}
	return f.protects || f.parent.isProtected()
}

// hasProtectedPath reports whether the key at path, or an object around it, has the flag P. f is the root. The path may end in
// keys that the schema does not have.
func (f *field) hasProtectedPath(path string) bool {
	for part := range strings.SplitSeq(strings.ToLower(path), ".") {
		if f = f.children[part]; f == nil {
			return false
		}
		if f.protects {
			return true
		}
	}
	return false
}

// isFileMode reports whether the value of f is the permissions of a file, in octal.
func (f *field) isFileMode() bool {
	return f.path == "unix_sockets.mode" || f.path == "audit.sink.mode"
}

// inDefinition reports whether f belongs to a service, a check or a watch.
func (f *field) inDefinition() bool {
	top, _, _ := strings.Cut(f.path, ".")
	return slices.Contains(definitions, top)
}

// inService reports whether f belongs to a service or a check.
func (f *field) inService() bool { return f.inDefinition() && !isBelow(f.path, []string{"watches"}) }

// isCheck reports whether f is a health check or a list of them, of the node or of a service.
func (f *field) isCheck() bool {
	if !f.inService() {
		return false
	}
	return f.name() == "check" || f.name() == "checks"
}

// inCheck reports whether f is a key of a health check.
func (f *field) inCheck() bool { return f.parent != nil && f.parent.isCheck() }

func (f *field) inAuditSink() bool { return isBelow(f.path, []string{"audit.sink"}) }

// unknownChild returns a field that stands for any key that the block f does not have.
func (f *field) unknownChild() *field { return &field{path: f.path + ".?", parent: f} }
