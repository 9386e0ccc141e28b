package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/spelling"
)

// A key that is not in the schema is either a typo, or a key of a later release of Consul. The agent refuses a typo,
// because a setting that the user relies on would be missing. A key of a later release must not stop an agent whose
// Consul package was replaced by Lictor. So it causes only a warning, unless it may be a security setting.

// unknownKey handles a key that the schema does not have in the object parent. prefix is the path of that object, with a final
// dot.
//
// It returns the known key to read in its place, or "" to drop the value. A known key is returned only in a service or a
// check: for the spelling of the HTTP API, and for an unmistakable typo. Otherwise one wrong letter would remove the service from
// the catalog.
//
// A key that Consul has removed is not an error, because it has no effect in Consul either. The exception is "script" in a
// check.
func (p *problems) unknownKey(parent *field, value *treeNode, prefix, key string) (readAs string) {
	if name := parent.keyForAPISpelling(key); name != "" {
		return name
	}
	at, path := value.place, prefix+key
	replacement, removed := removedKeys[prefix+strings.ToLower(key)]
	switch {
	case strings.EqualFold(key, "script") && parent.isCheck():
		p.errorf("%s: key %q was removed; use \"args\"", at, path)
		return ""
	case removed && replacement == "":
		p.warnf("%s: key %q was removed from Consul, and has no effect", at, path)
		return ""
	case removed:
		p.faultf(runsWithout, "%s: key %q was removed; use %q", at, path, replacement)
		return ""
	}
	meant := p.cachedNearest(parent, key)
	u := unknown{parent: parent, key: strings.ToLower(key), path: path, value: value, meant: meant, hint: hintFor(parent, prefix, key, meant)}
	isDefault := value.str == "" || value.str == "default"
	switch {
	case p.forRegistration && slices.Contains([]string{"namespace", "partition"}, u.key) && isDefault:
		return ""
	case p.forRegistration:
		p.errorf("%s%s", u, u.hint)
		return ""
	case parent.isCheck() && value.boolean && slices.Contains([]string{"tls", "ssl", "usetls", "usessl"}, strings.ReplaceAll(u.key, "_", "")):
		p.faultf(runsWithout, `%s (for TLS, write "tcp_use_tls", "grpc_use_tls", or a URL with https)`, u)
		return ""
	case meant.mistyped && parent.inService() && meant.sibling:
		p.faultf("reads it as that key", "%s%s", u, u.hint)
		return meant.path
	case meant.mistyped && parent.inService():
		p.faultf(runsWithout, "%s%s", u, u.hint)
	case meant.mistyped && parent.inDefinition(): // in a watch
		p.errorf("%s%s", u, u.hint)
	case parent.lictorOnly && !meant.sibling: // only Lictor has this object, so the key is not from a later Consul
		p.errorf("%s%s: %q has only the keys %s", u, u.hint, parent.path, strings.Join(slices.Sorted(maps.Keys(parent.children)), ", "))
		return ""
	case meant.mistyped, parent.lictorOnly:
		p.errorf("%s%s", u, u.hint)
		return ""
	}
	// The key is no typo, or is a typo in a service, a check or a watch. It may be a misplaced security setting, which
	// judgeUnknown decides when all sources are read.
	p.unknown = append(p.unknown, u)
	return ""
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

// collectUnknownKeys records the unknown keys of n for judgeUnknown. f is an object that has no effect, but a misplaced
// brace can put other settings into it.
func (p *problems) collectUnknownKeys(f *field, n *treeNode, path string) {
	if !f.isBlock() {
		return
	}
	for _, block := range n.items() {
		for _, key := range block.keys {
			name, value := strings.ToLower(key), block.obj[key]
			if child := f.children[name]; child != nil {
				p.collectUnknownKeys(child, value, path+"."+key)
			} else {
				p.unknown = append(p.unknown, unknown{parent: f, key: name, path: path + "." + key, value: value})
			}
		}
	}
}

// judgeUnknown judges the unknown keys that unknownKey has not refused. user has the settings of all sources.
func (p *problems) judgeUnknown(user *treeNode) {
	for _, u := range p.unknown {
		const remove = "to run without it, remove the key"
		inLimits := u.parent.path == "limits"
		switch intended := u.misplaced(user); {
		case intended != nil && u.key == intended.name():
			p.errorf("%s (did you mean %q?): it may protect something, but not in this place; %s", u, intended.path, remove)
		case intended != nil:
			p.errorf("%s%s: it may protect something, because it contains %q; %s", u, u.hint, intended.name(), remove)
		case u.parent.hasNoEffect(), u.meant.mistyped: // problems.check or unknownKey has reported it
		case inLimits && user.stringAt(requestLimitsMode) == RequestsEnforcing:
			p.errorf("%s%s: it may be a limit, which this version would not enforce; %s, or set %q to %q",
				u, u.hint, remove, requestLimitsMode, RequestsPermissive)
		case u.mayProtect() && !isTurnedOff(u.parent, user):
			p.errorf("%s%s: it may protect something, and this version cannot do that; %s", u, u.hint, remove)
		default:
			p.warnOnce(u.parent.path+" "+u.key, "%s has no effect%s", u, u.hint)
		}
	}
	p.unknown = nil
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

// judgeAudit judges the mistakes in the sinks of "audit". They are errors unless a source turns the log off.
func (p *problems) judgeAudit(user *treeNode) {
	if !isTurnedOff(schema().lookup("audit"), user) {
		p.errs = append(p.errs, p.auditErrs...)
		return
	}
	for _, err := range p.auditErrs {
		p.warnf("%s (the audit log is off)", err)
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
