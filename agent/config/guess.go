package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/text/spelling"
)

// This file finds the known key that an unknown key may stand for. It reports nothing.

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

// allPaths are the paths of all keys.
var allPaths = sync.OnceValue(func() spelling.Keys {
	var paths []string
	schema().walk(func(f *field) { paths = append(paths, f.path) })
	return spelling.NewKeys(paths)
})

// pathsByName has the sorted paths of the keys outside of definitions, by their last part.
var pathsByName = sync.OnceValue(func() map[string][]string {
	paths := map[string][]string{}
	schema().walk(func(f *field) {
		if !f.inDefinition() {
			paths[f.name()] = append(paths[f.name()], f.path)
			slices.Sort(paths[f.name()])
		}
	})
	return paths
})

// keysByParent is the cache of keysOf: spelling.Keys by the path of an object.
var keysByParent sync.Map

// keysOf returns the names of the keys in an object.
func keysOf(parent *field) spelling.Keys {
	keys, ok := keysByParent.Load(parent.path)
	if !ok {
		keys, _ = keysByParent.LoadOrStore(parent.path, spelling.NewKeys(slices.Collect(maps.Keys(parent.children))))
	}
	return keys.(spelling.Keys)
}

// guess is the known key that the user may have meant by an unknown key.
type guess struct {
	path     string // relative to the object if sibling is true, and otherwise the full path; "" if no key is similar
	sibling  bool   // the known key belongs to the same object as the unknown key
	namesake bool   // the known key has the same name in an unrelated object, which may be by chance
	mistyped bool   // certainly a typo; otherwise the unknown key may belong to a later release
}

// nearest returns the known key that is most similar to an unknown key of parent. It tries, in this order: a typo of a key in
// the same object, the same name in a parent or child object, a similar key in the same object, the same name anywhere, and a
// similar path.
func nearest(parent *field, key string) guess {
	key = strings.ToLower(key)
	siblings := keysOf(parent)
	isWord := func(word string) bool { return knownWords()[word] }
	if name := siblings.Mistyped(key, isWord); name != "" {
		return guess{path: name, sibling: true, mistyped: true}
	}
	// A name that lacks one word of a key counts as a typo, if the agent must not start with a wrong value for that key. For
	// example, an agent whose file says bind in place of bind_addr would listen on all addresses.
	for _, name := range siblings.WithOneMoreWord(key) {
		if f := parent.children[name]; f.isEssential() && !f.inDefinition() {
			return guess{path: name, sibling: true, mistyped: true}
		}
	}
	namesakes := pathsByName()[key]
	// The same name in a parent or child object means a missing or extra brace. That does not hold for sibling objects,
	// which may get keys of the same name, such as idle_timeout. Nor does it hold for one-word names, such as enabled,
	// which many objects have.
	for _, path := range namesakes {
		namesakePrefix := strings.TrimSuffix(path, key)
		parentPrefix := strings.TrimPrefix(parent.path+".", ".")
		nested := strings.HasPrefix(namesakePrefix, parentPrefix) || strings.HasPrefix(parentPrefix, namesakePrefix)
		if len(spelling.Words(key)) > 1 && nested {
			return guess{path: path, mistyped: true}
		}
	}
	if name := siblings.Nearest(key); name != "" {
		return guess{path: name, sibling: true}
	}
	if len(namesakes) > 0 {
		return guess{path: namesakes[0], namesake: true}
	}
	// Compare whole paths as lists of words, so that http_port finds ports.http.
	flatPath := strings.ReplaceAll(strings.TrimPrefix(parent.path+"."+key, "."), ".", "_")
	return guess{path: allPaths().Mistyped(flatPath, isWord)}
}

// hintFor returns the advice at the end of a message about an unknown key, or "". prefix is the path of parent, with a final dot.
func hintFor(parent *field, prefix, key string, meant guess) string {
	block, inner, dotted := strings.Cut(key, ".")
	switch {
	case dotted && parent.children[block] != nil && parent.children[block].isBlock():
		return fmt.Sprintf(" (a dot does not open a block: write %.128q inside of %q)", inner, block)
	case meant.sibling:
		return fmt.Sprintf(" (did you mean %q?)", prefix+meant.path)
	case meant.path != "":
		return fmt.Sprintf(" (did you mean %q?)", meant.path)
	}
	return ""
}

// keyForAPISpelling returns the name in files for a key of a service or a check that is spelled as in the HTTP API, such
// as TLSSkipVerify. It returns "" for other keys.
func (f *field) keyForAPISpelling(key string) string {
	switch key = strings.ReplaceAll(strings.ToLower(key), "_", ""); {
	case !f.inService():
		return ""
	case key == "checkid" && f.isCheck():
		return "id"
	case key == "scriptargs" && f.isCheck():
		return "args"
	}
	return keysOf(f).WithoutSeparators(key)
}
