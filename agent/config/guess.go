package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/spelling"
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
	siblings := slices.Collect(maps.Keys(parent.children))
	isWord := func(word string) bool { return knownWords()[word] }
	if name := spelling.Mistyped(key, siblings, isWord); name != "" {
		return guess{path: name, sibling: true, mistyped: true}
	}
	// A name that lacks one word of a key counts as a typo, if the agent must not start with a wrong value for that key. For
	// example, an agent whose file says bind in place of bind_addr would listen on all addresses.
	for _, name := range slices.Sorted(slices.Values(siblings)) {
		if f := parent.children[name]; spelling.LacksWord(key, name) && f.isEssential() && !f.inDefinition() {
			return guess{path: name, sibling: true, mistyped: true}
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
	if name := spelling.Nearest(key, siblings); name != "" {
		return guess{path: name, sibling: true}
	}
	if len(namesakes) > 0 {
		return guess{path: namesakes[0], namesake: true}
	}
	// Compare whole paths as lists of words, so that http_port finds ports.http.
	flatPath := strings.ReplaceAll(strings.TrimPrefix(parent.path+"."+key, "."), ".", "_")
	return guess{path: spelling.Mistyped(flatPath, paths, isWord)}
}

// cachedNearest calls nearest once for each key of an object, because the same key may be in thousands of definitions.
func (p *problems) cachedNearest(parent *field, key string) guess {
	cacheKey := parent.path + " " + key
	meant, ok := p.guesses[cacheKey]
	if !ok {
		if p.guesses == nil {
			p.guesses = map[string]guess{}
		}
		meant = nearest(parent, key)
		p.guesses[cacheKey] = meant
	}
	return meant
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
	bare := func(key string) string { return strings.ReplaceAll(strings.ToLower(key), "_", "") }
	switch key = bare(key); {
	case !f.inService():
		return ""
	case key == "checkid" && f.isCheck():
		return "id"
	case key == "scriptargs" && f.isCheck():
		return "args"
	}
	for name := range f.children {
		if bare(name) == key {
			return name
		}
	}
	return ""
}
