package config

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"lictor/internal/spelling"
)

// This file decides whether an unknown key is a misspelled or misplaced security setting. Such a key is an error,
// because the operator relies on a protection that the agent would not have. The protecting keys are those with the
// flag P in schemaTable.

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

// ReloadableProtections returns the keys that protect something and that a reload applies. A reload without one of them
// must keep the protection, or be refused.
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

// misplaced returns the protecting key that the user has written in the wrong place, or nil if there is none. That key is the
// unknown key u itself, or a key inside its value. user has the settings of all sources.
func (u unknown) misplaced(user *treeNode) *field {
	return findKey(u.parent.name(), u.key, u.value, func(f *field, block string, value *treeNode) bool {
		return u.isMeantAs(f, block, value, user)
	})
}

// isMeantAs reports whether a written key is meant as the protecting key f, which has the same name. The written key is u, or a
// key nested in u. block is the name of the object around the written key, and value is the written value.
func (u unknown) isMeantAs(f *field, block string, value, user *treeNode) bool {
	isSet := func(key *field) bool { return user.get(key.path) != nil }
	if u.parent.inDefinition() {
		// In a service, a check or a watch, the key counts only if no protecting key of that name is set in its right place.
		return f.hasDistinctiveName() && !f.quiet && f.fits(value) && !slices.ContainsFunc(protectingKeys()[f.name()], isSet)
	}
	if f.hasDistinctiveName() {
		return true
	}
	// The name is a common word, so more evidence is needed. The examples below are for f = acl.enabled.
	if isSet(f) || !f.fits(value) || isTurnedOff(f, user) {
		return false
	}
	if isNested := value != u.value; isNested {
		// The block must have the right name, or that name and one more word: acl_config { enabled = true }.
		return block == f.parent.name() || spelling.LacksWord(f.parent.name(), block)
	}
	// The user has a block acl that lacks the key, or has written the key somewhere below acl.
	top, _, _ := strings.Cut(f.path, ".")
	return isSet(f.parent) || isBelow(u.parent.path, []string{top})
}

// findKey returns the first protecting key that match accepts, and that has the same name as key or as a key inside
// value. block is the name of the object that contains key.
func findKey(block, key string, value *treeNode, match func(f *field, block string, value *treeNode) bool) *field {
	name := lastName(key)
	for _, f := range protectingKeys()[name] {
		if match(f, block, value) {
			return f
		}
	}
	for _, object := range value.items() {
		for _, inner := range object.keys() {
			if f := findKey(name, inner, object.at(inner), match); f != nil {
				return f
			}
		}
	}
	return nil
}

// lastName returns a key in lower case. If it is written as a path, lastName returns the last part.
func lastName(key string) string { return strings.ToLower(key[strings.LastIndexByte(key, '.')+1:]) }

// mayProtect reports whether u is nested in a protecting key, or has a name that resembles such a key. It returns false for
// the keys of services, checks and watches.
func (u unknown) mayProtect() bool {
	if u.parent.inDefinition() {
		return false
	}
	return schema().hasProtectedPath(u.path) || u.resemblesProtection() || soundsProtecting(u.key, u.value)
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

// soundsProtecting reports whether key, or a key inside value, has a prefix that is typical of security settings. A
// later release of Consul may have such a key.
func soundsProtecting(key string, value *treeNode) bool {
	key = lastName(key)
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(key, prefix) }
	decidedByCluster := slices.Contains([]string{stepKey, apiKey, certificateKey}, key)
	if decidedByCluster || slices.ContainsFunc([]string{"acl_", "encrypt", "tls_", "verify_"}, hasPrefix) {
		return true
	}
	for _, block := range value.items() {
		if slices.ContainsFunc(block.keys(), func(inner string) bool { return soundsProtecting(inner, block.at(inner)) }) {
			return true
		}
	}
	return false
}
