package config

import (
	"cmp"
	"encoding/base64"
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/text/spelling"
)

// This file lists the protecting keys, which are those with the flag P in schemaTable, and decides whether an unknown key may be a
// misspelled one. Such a key is an error, because the operator relies on a protection that the agent would not have. The same holds
// for a protecting key that is misplaced.

// protectingKeys has the protecting keys by name. For each name, the keys nearest to the root of the schema come first.
var protectingKeys = sync.OnceValue(func() map[string][]*field {
	byName := map[string][]*field{}
	for level := []*field{schema()}; len(level) > 0; {
		var nextLevel []*field
		for _, f := range level {
			if f.protects && !f.hasNoEffect() {
				byName[f.name()] = append(byName[f.name()], f)
			}
			for _, name := range slices.Sorted(maps.Keys(f.children)) {
				nextLevel = append(nextLevel, f.children[name])
			}
		}
		level = nextLevel
	}
	return byName
})

// ReloadableProtections returns the keys that protect something and that a reload applies.
func ReloadableProtections() (keys []string) {
	schema().walk(func(f *field) {
		if f.protects && f.reload && !f.hasNoEffect() {
			keys = append(keys, f.path)
		}
	})
	slices.Sort(keys)
	return keys
}

func isProtectingName(name string) bool { return len(protectingKeys()[strings.ToLower(name)]) > 0 }

// hasDistinctiveName reports whether the name of f identifies the setting, wherever it is written. A one-word name, such as
// enabled or mode, does so only for a top-level key.
func (f *field) hasDistinctiveName() bool {
	return f.parent.parent == nil || strings.Contains(f.name(), "_")
}

// fits reports whether n has the kind of value that f wants.
func (f *field) fits(n *treeNode) bool {
	switch {
	case n.kind == kinds[f.kind].node, n.kind == intNode && f.kind == kindFloat, n.kind == stringNode && f.kind == kindOneOrList:
		return true
	}
	return f.isBlock() && n.isListOrObject()
}

// isTurnedOff reports whether f is in a block that the settings explicitly disable. A mistake in such a block removes
// no protection.
func isTurnedOff(f *field, settings *treeNode) bool {
	switch {
	case isBelow(f.path, []string{"audit"}):
		return settings.get("audit.enabled") != nil && !settings.isTrue("audit.enabled")
	case isBelow(f.path, []string{"limits.request_limits"}):
		return slices.Contains([]string{RequestsDisabled, RequestsPermissive}, settings.stringAt(requestLimitsMode))
	}
	return false
}

// mayProtect reports whether u is nested in a protecting key, or has a name that resembles such a key. It returns false for
// the keys of services, checks and watches.
func (u unknown) mayProtect() bool {
	if u.parent.inDefinition() {
		return false
	}
	return schema().hasProtectedPath(u.path) || u.resemblesProtection() || slices.ContainsFunc(u.keys(), soundsProtecting)
}

// resemblesProtection reports whether u is similar to a protecting key, as audit_log is to audit.
func (u unknown) resemblesProtection() bool {
	for _, name := range keysOf(u.parent).WithOneWordLess(u.key) {
		if u.parent.children[name].protects {
			return true
		}
	}
	// u.meant is the known key that is most similar to u.
	switch {
	case u.meant.path == "", u.meant.namesake: // there is none, or only a key of the same name in an unrelated block
		return false
	case u.meant.sibling: // a key of the same block; path has only its name
		// In "limits", similar names prove nothing: Consul adds limits whose names differ from the others in one word.
		return u.parent.path != "limits" && u.parent.children[u.meant.path].protects
	}
	return schema().lookup(u.meant.path).isProtected()
}

// soundsProtecting reports whether k has a prefix that is typical of security settings. A later release of Consul may have such a key.
func soundsProtecting(k extraKey) bool {
	name := lastName(k.name)
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	decidedByCluster := slices.Contains([]string{stepKey, apiKey, certificateKey}, name)
	return decidedByCluster || slices.ContainsFunc([]string{"acl_", "encrypt", "tls_", "verify_"}, hasPrefix)
}

// The rest of this file finds security settings that are written in the wrong place. walkExtraKeys visits the keys that the schema does
// not have at their place, and two rules say whether such a key is meant as a protecting key.
//
// An unknown key has no effect, so it counts as any protecting key of the same name: see unknown.misplaced.
//
// But maps and free-form blocks (kindAny) accept any key, and the agent drops some blocks. There, a key counts only if a closing brace
// that comes too late explains it: see collectStrays. Such a brace moves the next settings into the block before them:
//
//	node_meta {
//	  rack = "a"
//	  bind_addr = "10.0.0.1"
//	}

// extraKey is a key in a source that the schema does not have at that place.
type extraKey struct {
	name  string // in lower case
	path  string // as it is written
	value *treeNode
	block string // the name of the object that contains the key
	// known is the last key in path that the schema has, and depth is the number of keys between that key and this one. For the path
	// service.proxy.config.bind_addr, known is service.proxy and depth is 1.
	known *field
	depth int
}

// walkExtraKeys calls visit for the extra keys in n, which is the value of the key f at path. It also walks the value of an extra key
// if visit returns true.
func walkExtraKeys(f *field, n *treeNode, path string, visit func(extraKey) bool) {
	var walk func(f *field, n *treeNode, path, block string, depth int)
	walk = func(f *field, n *treeNode, path, block string, depth int) {
		// The keys of the schema stand directly in f. In a map of objects, they stand one level deeper, below each object's name.
		hasKnownKeys := depth == 0
		if f.kind == kindObjectMap {
			hasKnownKeys = depth == 1
		}
		for _, object := range n.items() {
			for _, key := range object.keys() {
				name, value, path := strings.ToLower(key), object.at(key), subPath(path, key)
				if child := f.children[name]; child != nil && hasKnownKeys {
					walk(child, value, path, name, 0)
				} else if visit(extraKey{name: name, path: path, value: value, block: block, known: f, depth: depth}) {
					walk(f, value, path, lastName(name), depth+1)
				}
			}
		}
	}
	walk(f, n, path, f.name(), 0)
}

// lastName returns a key in lower case. If it is written as a path, lastName returns the last part.
func lastName(key string) string { return strings.ToLower(key[strings.LastIndexByte(key, '.')+1:]) }

// keys returns u and all keys inside its value.
func (u unknown) keys() []extraKey {
	all := []extraKey{{name: u.key, path: u.path, value: u.value, block: u.parent.name(), known: u.parent}}
	walkExtraKeys(&field{path: u.key}, u.value, u.path, func(k extraKey) bool {
		all = append(all, k)
		return true
	})
	return all
}

// misplaced returns the protecting key that the user has written in the wrong place, or nil if there is none. That key is the
// unknown key u itself, or a key inside its value. user has the settings of all sources.
func (u unknown) misplaced(user *treeNode) *field {
	for _, k := range u.keys() {
		for _, f := range protectingKeys()[lastName(k.name)] {
			if u.isMeantAs(f, k, user) {
				return f
			}
		}
	}
	return nil
}

// isMeantAs reports whether k is meant as the protecting key f, which has the same name. k is u, or a key nested in u.
func (u unknown) isMeantAs(f *field, k extraKey, user *treeNode) bool {
	isSet := func(key *field) bool { return user.get(key.path) != nil }
	if u.parent.inDefinition() {
		// In a service, a check or a watch, the key counts only if no protecting key of that name is set in its right place.
		return f.hasDistinctiveName() && !f.quiet && f.fits(k.value) && !slices.ContainsFunc(protectingKeys()[f.name()], isSet)
	}
	if f.hasDistinctiveName() {
		return true
	}
	// The name is a common word, so more evidence is needed. The examples below are for f = acl.enabled.
	if isSet(f) || !f.fits(k.value) || isTurnedOff(f, user) {
		return false
	}
	if isNested := k.value != u.value; isNested {
		// The block must have the right name, or that name and one more word: acl_config { enabled = true }.
		return k.block == f.parent.name() || spelling.LacksWord(f.parent.name(), k.block)
	}
	// The user has a block acl that lacks the key, or has written the key somewhere below acl.
	top, _, _ := strings.Cut(f.path, ".")
	return isSet(f.parent) || isBelow(u.parent.path, []string{top})
}

// stray is a protecting key (a security setting) that is nested too deeply.
type stray struct {
	intended *field // the key that the user probably wanted to set
	path     string // as it is written
	value    *treeNode
	// mayBeData is set if the key may be the user's own data, such as a text in node_meta.
	mayBeData bool
}

// collectStrays adds the strays of one source to p.strays. It must run before problems.check drops anything.
func (p *problems) collectStrays(src *treeNode) {
	walkExtraKeys(schema(), src, "", func(k extraKey) bool {
		straysBefore := len(p.strays)
		for _, intended := range k.known.outerKeys(k.name, k.depth) {
			p.recordIfStray(stray{intended: intended, path: k.path, value: k.value, mayBeData: k.known.mayHaveData(intended, k.value, k.depth)})
		}
		return len(p.strays) == straysBefore // the key is no stray, but its value may contain one
	})
}

// outerKeys returns the keys of the schema that a misplaced name may stand for: those with this name in f and in the blocks
// around f. A common word, such as "enabled", counts only if it names a block, or is written directly in a free-form block.
func (f *field) outerKeys(name string, depth int) (keys []*field) {
	// These blocks have the TLS settings of other programs, such as Vault and gateways.
	hasOwnTLS := isBelow(f.path, []string{"connect.ca_config", "config_entries", "snapshot_agent"})
	if hasOwnTLS && slices.Contains([]string{"ca_file", "ca_path", "cert_file", "key_file", "tls_min_version"}, name) {
		return nil
	}
	directlyInFreeForm := f.kind == kindAny && depth == 0
	for block := f; block != nil; block = block.parent {
		key := block.children[name]
		if key == nil {
			continue
		}
		if key.isBlock() || key.hasDistinctiveName() || directlyInFreeForm {
			keys = append(keys, key)
		}
	}
	return keys
}

// mayHaveData reports whether a value in f may be the user's own data, although it has the name of the intended key.
func (f *field) mayHaveData(intended *field, value *treeNode, depth int) bool {
	switch {
	case intended.lictorOnly, f.parent.isProtected():
		return false
	case intended.path == "encrypt": // recordIfStray accepts only a valid gossip key
		return false
	case f.kind == kindMap:
		return value.kind == stringNode // Consul refuses other values
	}
	return f.kind == kindAny && depth > 0 // such as the configuration of a proxy
}

// recordIfStray records s if it is a protecting key with a suitable value. If s is a block, it records such keys in s.
func (p *problems) recordIfStray(s stray) {
	f := s.intended
	switch {
	case f == nil, f.quiet, f.later, s.value.isEmpty(): // unknown, ignored, not implemented, or empty: no effect in its right place either
	case f.isBlock():
		for _, object := range s.value.items() {
			for _, key := range object.keys() {
				p.recordIfStray(stray{f.child(key), subPath(s.path, key), object.at(key), s.mayBeData})
			}
		}
	case f.path == "encrypt" && !isGossipKey(s.value.str):
	case f.protects && f.fits(s.value):
		s.value = clone(s.value) // problems.check may convert the original
		p.strays = append(p.strays, s)
	}
}

func isGossipKey(text string) bool {
	raw, err := base64.StdEncoding.DecodeString(text)
	return err == nil && slices.Contains([]int{16, 24, 32}, len(raw))
}

// judgeStrays reports the strays that may cost a protection. user has the settings of all sources.
func (p *problems) judgeStrays(user *treeNode) {
	for _, s := range p.strays {
		const text = "%s: key %.128q does not set %q (is a closing brace in the wrong place?)"
		userValue := user.get(s.intended.path)
		if isTopLevel := s.intended.parent == schema(); isTopLevel { // for example, tls.defaults.ca_file counts for ca_file
			for _, namesake := range protectingKeys()[s.intended.name()] {
				userValue = cmp.Or(userValue, user.get(namesake.path))
			}
		}
		switch {
		case isTurnedOff(s.intended, user): // the key would have no effect in its right place either
		case userValue != nil && userValue.equal(s.value): // the right place has the same value
		case s.mayBeData, userValue != nil:
			p.reportOnce("stray "+s.path, questionableProtection, s.intended, text, s.value.place, s.path, s.intended.path)
		default:
			p.report(lostProtection, s.intended, text+": the agent would run without this protection; move the key, or remove it",
				s.value.place, s.path, s.intended.path)
		}
	}
}
