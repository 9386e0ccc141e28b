package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/text/spelling"
)

// A key that is not in the schema is either a typo, or a key of a later release of Consul. The agent refuses a typo,
// because a setting that the user relies on would be missing. A key of a later release must not stop an agent whose
// Consul package was replaced by Lictor. So it causes only a warning, unless it may be a security setting.

// unknownKey handles a key that the schema does not have in the object parent. prefix is the path of that object, with a final
// dot.
//
// It returns the known key to read in its place, or "" to drop the value. A known key is returned only in a service or a
// check: for the spelling of the HTTP API, and for an unmistakable typo.
//
// A key that Consul has removed is not an error, because it has no effect in Consul either. The exception is "script" in a
// check.
func (p *problems) unknownKey(parent *field, value *treeNode, prefix, key string) (readAs string) {
	if name := parent.keyForAPISpelling(key); name != "" {
		return name
	}
	f, at, path := parent.unknownChild(), value.place, prefix+key
	replacement, removed := removedKeys[prefix+strings.ToLower(key)]
	switch {
	case strings.EqualFold(key, "script") && parent.isCheck():
		p.report(forbiddenKey, f, "%s: key %q was removed; use \"args\"", at, path)
		return ""
	case removed && replacement == "":
		p.report(ignoredKey, f, "%s: key %q was removed from Consul, and has no effect", at, path)
		return ""
	case removed:
		p.report(replacedKey, f, "%s: key %q was removed; use %q", at, path, replacement)
		return ""
	}
	meant := nearest(parent, key)
	u := unknown{parent: parent, key: strings.ToLower(key), path: path, value: value, meant: meant, hint: hintFor(parent, prefix, key, meant)}
	isDefault := value.str == "" || value.str == "default"
	mayHaveChecks := parent.children["checks"] != nil // a dropped check would make a dead service look healthy
	switch {
	case p.forRegistration && slices.Contains([]string{"namespace", "partition"}, u.key) && isDefault:
		return ""
	case p.forRegistration:
		p.report(forbiddenKey, f, "%s%s", u, u.hint)
		return ""
	case parent.isCheck() && value.boolean && slices.Contains([]string{"tls", "ssl", "usetls", "usessl"}, strings.ReplaceAll(u.key, "_", "")):
		p.report(replacedKey, f, `%s (for TLS, write "tcp_use_tls", "grpc_use_tls", or a URL with https)`, u)
		return ""
	case parent.lictorOnly && !meant.sibling: // only Lictor has this object, so the key is not from a later Consul
		known := strings.Join(slices.Sorted(maps.Keys(parent.children)), ", ")
		p.report(forbiddenKey, f, "%s%s: %q accepts only the keys %s", u, u.hint, parent.path, known)
		return ""
	case parent.lictorOnly:
		p.report(forbiddenKey, f, "%s%s", u, u.hint)
		return ""
	case mayHaveChecks && belongsInCheck(key, value):
		p.report(forbiddenKey, f, "%s (does it belong in %q?)", u, prefix+"check")
		return ""
	case meant.mistyped:
		kind := misplacedKey
		if meant.sibling {
			kind = misspeltKey
		}
		switch c := p.report(kind, f, "%s%s", u, u.hint); {
		case c.fallback == readsAsMeant:
			return meant.path
		case c.severity == fatal:
			return ""
		}
	case mayHaveChecks && definesCheck(value):
		p.report(forbiddenKey, f, "%s (did you mean %q?)", u, prefix+"check")
		return ""
	}
	// The agent would start without the key. But it may be a misplaced security setting, which judgeUnknown decides when all
	// sources are read.
	p.unknown = append(p.unknown, u)
	return ""
}

// These keys of a health check say when it gets a result, and what it tests.
var (
	checkTriggers = []string{"interval", "ttl", "alias_node", "alias_service"}
	checkTargets  = []string{"args", "http", "tcp", "udp", "grpc", "h2ping", "os_service"}
)

// belongsInCheck reports whether a key with this value is a setting that every health check of some kind needs.
func belongsInCheck(key string, value *treeNode) bool {
	name := schema().lookup("checks").keyForAPISpelling(key)
	isNeeded := slices.Contains(checkTriggers, name) || slices.Contains(checkTargets, name) || strings.EqualFold(key, "script")
	isBlock := value.kind == objectNode || slices.ContainsFunc(value.list(), (*treeNode).isListOrObject) // it may be from a later Consul
	return isNeeded && !isBlock && !value.isEmpty()
}

// definesCheck reports whether n is a block that has only keys of a health check, and says when the check gets a result. n may also be
// a list with such a block.
func definesCheck(n *treeNode) bool {
	check, hasTrigger := schema().lookup("checks"), false
	for _, key := range n.parts().keys {
		name := check.keyForAPISpelling(key)
		if name == "" {
			return false
		}
		hasTrigger = hasTrigger || slices.Contains(checkTriggers, name)
	}
	return hasTrigger || slices.ContainsFunc(n.parts().list, definesCheck)
}

// unknown is a key that the schema does not have.
type unknown struct {
	parent *field
	key    string // in lower case
	path   string // as it is written
	value  *treeNode
	meant  guess
	hint   string // for the end of a message
}

func (u unknown) String() string { return fmt.Sprintf("%s: unknown key %.128q", u.value.place, u.path) }

// mayBeFeature reports whether a Consul that runs with the key may do something that Lictor does not. Consul refuses the keys that it does
// not know. Namespaces and partitions other than the default stop a takeover by their data.
func (u unknown) mayBeFeature() bool {
	return u.value.turnsSomethingOn() && u.key != "namespace" && u.key != "partition"
}

// collectUnknownKeys records the unknown keys of n for judgeUnknown. f is an object that has no effect, but a misplaced
// brace can put other settings into it.
func (p *problems) collectUnknownKeys(f *field, n *treeNode, path string) {
	walkExtraKeys(f, n, path, func(k extraKey) bool {
		if k.known.isBlock() {
			p.unknown = append(p.unknown, unknown{parent: k.known, key: k.name, path: k.path, value: k.value})
		}
		return false // judgeUnknown searches the value
	})
}

// judgeUnknown judges the unknown keys that unknownKey has not refused. user has the settings of all sources.
func (p *problems) judgeUnknown(user *treeNode) {
	for _, u := range p.unknown {
		const remove = "to run without it, remove the key"
		f := u.parent.unknownChild()
		inLimits := u.parent.path == "limits"
		switch intended := u.misplaced(user); {
		case intended != nil && u.key == intended.name():
			p.report(lostProtection, f, "%s (did you mean %q?): it may protect something, but not in this place; %s", u, intended.path, remove)
		case intended != nil:
			p.report(lostProtection, f, "%s%s: it may protect something, because it contains %q; %s", u, u.hint, intended.name(), remove)
		case u.parent.hasNoEffect(), u.meant.mistyped: // problems.check or unknownKey has reported it
		case inLimits && user.stringAt(requestLimitsMode) == RequestsEnforcing:
			p.report(lostProtection, f, "%s%s: it may be a limit, which this version would not enforce; %s, or set %q to %q",
				u, u.hint, remove, requestLimitsMode, RequestsPermissive)
		case u.mayProtect() && !isTurnedOff(u.parent, user):
			p.report(lostProtection, f, "%s%s: it may protect something, but this version does not support it; %s", u, u.hint, remove)
		case !p.markReported(u.parent.path + " " + u.key):
		case u.mayBeFeature():
			p.warnOfChange(unknownFeature, "%s has no effect%s", u, u.hint)
		default:
			p.report(ignoredKey, f, "%s has no effect%s", u, u.hint)
		}
	}
	p.unknown = nil
}

// The rest of this file finds the known key that an unknown key may stand for. It reports nothing.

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
