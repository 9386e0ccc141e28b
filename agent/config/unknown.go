package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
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
