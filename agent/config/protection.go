package config

import (
	"maps"
	"slices"
	"strings"
	"sync"
)

// This file lists the protecting keys, which are those with the flag P in schemaTable, and decides whether an unknown key may be a
// misspelled one. Such a key is an error, because the operator relies on a protection that the agent would not have. strays.go finds
// the protecting keys that are misplaced.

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
