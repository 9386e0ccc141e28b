package config

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/agent/config/spelling"
)

type valueKind string

const (
	kindString    valueKind = "s"
	kindSecret    valueKind = "x"
	kindBool      valueKind = "b"
	kindInt       valueKind = "i"
	kindFloat     valueKind = "f"
	kindDuration  valueKind = "d"
	kindList      valueKind = "l"
	kindMap       valueKind = "m"
	kindObject    valueKind = "o"
	kindObjects   valueKind = "os"
	kindObjectMap valueKind = "mo"
	kindAny       valueKind = "any"
)

// wants returns the kind for an error message: "wants a string".
func (k valueKind) wants() string {
	switch k {
	case kindString, kindSecret:
		return "a string"
	case kindBool:
		return "true or false"
	case kindInt:
		return "a whole number"
	case kindFloat:
		return "a number"
	case kindDuration:
		return `a duration with a unit, such as "10s"`
	case kindList:
		return "a list of strings"
	case kindMap:
		return "a map of strings"
	case kindObjects:
		return "a list of objects"
	case kindObjectMap:
		return "a map of objects"
	default:
		return "an object"
	}
}

// field is one key of the schema.
type field struct {
	path     string
	kind     valueKind
	reload   bool // a reload applies a change
	later    bool // has no effect yet; setting it gives a warning
	quiet    bool // has no effect, and gives no warning from problems.check
	children map[string]*field
}

// schema returns the tree of all known keys. It must not be modified.
var schema = sync.OnceValue(func() *field {
	root := &field{kind: kindObject, children: map[string]*field{}}
	root.load(schemaTable)
	for _, name := range []string{"service", "services"} {
		f := root.children[name]
		f.load(serviceTable)
		for _, check := range []string{"check", "checks"} {
			f.children[check].load(checkTable)
		}
	}
	root.children["check"].load(checkTable)
	root.children["checks"].load(checkTable)
	root.children["watches"].load(watchTable)
	root.children["segments"].load(segmentTable)
	return root
})

// load adds the keys of a table below f. See schemaTable for the format.
func (f *field) load(table string) {
	for line := range strings.Lines(table) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		parent := f
		parts := strings.Split(words[0], ".")
		for _, part := range parts[:len(parts)-1] {
			parent = parent.children[part]
		}
		child := &field{path: words[0], kind: valueKind(words[1])}
		if f.path != "" {
			child.path = f.path + "." + words[0]
		}
		for _, flag := range words[2:] {
			switch {
			case flag == "R":
				child.reload = true
			case flag == "later":
				child.later = true
			case flag == "quiet":
				child.quiet = true
			}
		}
		if parent.children == nil {
			parent.children = map[string]*field{}
		}
		parent.children[parts[len(parts)-1]] = child
	}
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

// knownWords are the words of all keys.
var knownWords = sync.OnceValue(func() map[string]bool {
	words := map[string]bool{}
	schema().walk(func(f *field) {
		for _, word := range spelling.Words(f.name()) {
			words[word] = true
		}
	})
	return words
})

// name returns the last part of the field's path.
func (f *field) name() string { return f.path[strings.LastIndexByte(f.path, '.')+1:] }

// guess is the known key that somebody may have meant with an unknown one.
type guess struct {
	path     string // or the name, if sibling is true; "" if no key is similar
	sibling  bool   // the key belongs to the same object
	mistyped bool   // a typing error for certain. Otherwise the unknown key may belong to a later release
}

// nearest returns the known key that is most similar to an unknown key of parent. It looks first at keys
// of the same object, then for the same name in other objects, and then for a similar path.
func nearest(parent *field, key string) guess {
	key = strings.ToLower(key)
	siblings := slices.Collect(maps.Keys(parent.children))
	isWord := func(word string) bool { return knownWords()[word] }
	if name := spelling.Mistyped(key, siblings, isWord); name != "" {
		return guess{name, true, true}
	}
	// Without bind_addr, an agent whose file says bind would listen on all addresses.
	for _, name := range slices.Sorted(slices.Values(siblings)) {
		if f := parent.children[name]; spelling.LacksWord(key, name) && isVital(f.path) && !f.inDefinition() {
			return guess{name, true, true}
		}
	}
	var paths, namesakes []string
	schema().walk(func(f *field) {
		paths = append(paths, f.path)
		if f.name() == key && !f.inDefinition() {
			namesakes = append(namesakes, f.path)
		}
	})
	slices.Sort(namesakes)
	// A key above or below its place is a brace too many or too few. Objects side by side may get keys of the
	// same name, such as idle_timeout, and names of one word, such as enabled, belong to many objects.
	for _, path := range namesakes {
		home := strings.TrimSuffix(path, key)
		here := strings.TrimPrefix(parent.path+".", ".")
		if len(spelling.Words(key)) > 1 && (strings.HasPrefix(home, here) || strings.HasPrefix(here, home)) {
			return guess{path, false, true}
		}
	}
	if name := spelling.Nearest(key, siblings); name != "" {
		return guess{name, true, false}
	}
	if len(namesakes) > 0 {
		return guess{path: namesakes[0]}
	}
	return guess{path: spelling.Mistyped(strings.ReplaceAll(strings.TrimPrefix(parent.path+"."+key, "."), ".", "_"), paths, isWord)}
}

// inDefinition reports whether f belongs to a service, a check or a watch.
func (f *field) inDefinition() bool {
	top, _, _ := strings.Cut(f.path, ".")
	return slices.Contains(definitions, top)
}

// inService reports whether f belongs to a service or a check.
func (f *field) inService() bool { return f.inDefinition() && !isBelow(f.path, []string{"watches"}) }

// isCheck reports whether f is a health check or a list of them, of the node or of a service.
func (f *field) isCheck() bool { return f.inService() && (f.name() == "check" || f.name() == "checks") }
