package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/agent/config/spelling"
)

// A key that the schema does not have is a typing error, or a key of a later release of Consul. The
// agent refuses the first, because a setting would be missing that somebody relies on. The second must
// not stop an agent after its package was exchanged. So it gives only a warning, unless it may
// protect something.

// unknownKey judges a key that the schema does not have in this object. A key that Consul has removed
// is no error, because it has no effect in Consul either. In a service or a check, it returns the key that
// is meant, if that is certain: otherwise one letter would take the service out of the catalog.
func (p *problems) unknownKey(parent *field, value *treeNode, prefix, key string) (readAs string) {
	if name := parent.keyOfAPI(key); name != "" {
		return name
	}
	at, path := value.place, prefix+key
	now, removed := removedKeys[prefix+strings.ToLower(key)]
	switch {
	case strings.EqualFold(key, "script") && parent.isCheck():
		p.errorf("%s: key %q was removed; use \"args\"", at, path)
		return ""
	case removed && now == "":
		p.warnf("%s: key %q was removed from Consul, and has no effect", at, path)
		return ""
	case removed:
		p.faultf("%s: key %q was removed; use %q; the agent runs without it", at, path, now)
		return ""
	}
	meant, ok := p.guesses[parent.path+" "+key]
	if !ok { // the same key may be in thousands of definitions
		if p.guesses == nil {
			p.guesses = map[string]guess{}
		}
		meant = nearest(parent, key)
		p.guesses[parent.path+" "+key] = meant
	}
	text, hint := fmt.Sprintf("%s: unknown key %.128q", at, path), ""
	if meant.sibling {
		meant.path = prefix + meant.path
	}
	if block, inner, dotted := strings.Cut(key, "."); dotted && parent.children[block] != nil && len(parent.children[block].children) > 0 {
		hint = fmt.Sprintf(" (a dot does not open a block: write %.128q inside of %q)", inner, block)
	} else if meant.path != "" {
		hint = fmt.Sprintf(" (did you mean %q?)", meant.path)
	}
	switch {
	case p.exact && slices.Contains([]string{"namespace", "partition"}, strings.ToLower(key)) && (value.str == "" || value.str == "default"):
	case p.exact:
		p.errorf("%s%s", text, hint)
	case meant.mistyped && parent.inService() && meant.sibling:
		p.faultf("%s%s; the agent reads it as that key", text, hint)
		return strings.TrimPrefix(meant.path, prefix)
	case meant.mistyped && parent.inService():
		p.faultf("%s%s; the agent runs without it", text, hint)
	case meant.mistyped:
		p.errorf("%s%s", text, hint)
	case parent.path == "audit" && !meant.sibling:
		p.audit = append(p.audit, fmt.Errorf("%s%s", text, hint))
	case isBelow(parent.path, []string{"limits"}):
		p.limits = append(p.limits, [2]string{text, hint})
	case !parent.inDefinition() && (mayProtect(path, value) || meant.sibling && isBelow(meant.path, protecting)):
		p.errorf("%s%s: it may protect something, and this version cannot do that; to run without it, remove the key", text, hint)
	default:
		p.warnOnce(parent.path+" "+key, "%s has no effect%s", text, hint)
	}
	return ""
}

// keyOfAPI returns the name in files for a key of a service or a check that is spelled as in the HTTP API, such
// as TLSSkipVerify. It returns "" for other keys.
func (f *field) keyOfAPI(key string) string {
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

// mayProtect reports whether an unknown key stands among keys that protect something, or has a name like
// theirs, or contains such a name.
func mayProtect(path string, value *treeNode) bool {
	path = strings.ToLower(path)
	return isBelow(path, protecting) || hasProtectingName(path[strings.LastIndexByte(path, '.')+1:], value)
}

func hasProtectingName(key string, value *treeNode) bool {
	key = strings.ToLower(key)
	if slices.ContainsFunc(protecting, func(path string) bool { return strings.HasSuffix("."+path, "."+key) }) ||
		slices.Contains([]string{stepKey, apiKey, certificateKey}, key) || // the cluster decides these
		slices.ContainsFunc([]string{"acl_", "encrypt", "tls_", "verify_"}, func(start string) bool { return strings.HasPrefix(key, start) }) {
		return true
	}
	for key, item := range value.obj {
		if hasProtectingName(key, item) {
			return true
		}
	}
	return slices.ContainsFunc(value.list, func(item *treeNode) bool { return hasProtectingName("", item) })
}

// judgeLimits judges the unknown keys in "limits". They are errors if the agent refuses requests that
// exceed a limit. That setting may come from another source than the keys.
func (p *problems) judgeLimits(user *treeNode) {
	for _, unknown := range p.limits {
		text, hint := unknown[0], unknown[1]
		if user.stringAt("limits.request_limits.mode") == RequestsEnforcing {
			p.errorf("%s%s: it may be a limit, which this version would not enforce; to run without it, remove the key, or set \"limits.request_limits.mode\" to %q", text, hint, RequestsPermissive)
		} else {
			p.warnf("%s has no effect%s", text, hint)
		}
	}
}

// judgeAudit judges the mistakes in "audit". They are errors if the log is on, which another source may say.
func (p *problems) judgeAudit(user *treeNode) {
	if user.isTrue("audit.enabled") {
		p.errs = append(p.errs, p.audit...)
		return
	}
	for _, err := range p.audit {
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
