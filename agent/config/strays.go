package config

import (
	"cmp"
	"encoding/base64"
	"slices"
	"strings"
)

// A closing brace that comes too late moves the next settings into the block before them:
//
//	node_meta {
//	  rack = "a"
//	  bind_addr = "10.0.0.1"
//	}
//
// In most blocks, the moved setting is an unknown key, which judgeUnknown reports. But maps and free-form blocks (kindAny)
// accept any key, and the agent drops some blocks. So this file searches each source for moved security settings, before
// anything is dropped.

// stray is a protecting key (a security setting) that is nested too deeply.
type stray struct {
	intended *field // the key that the user probably wanted to set
	path     string // as it is written
	value    *treeNode
	// mayBeData is set if the key may be the user's own data, such as a text in node_meta.
	mayBeData bool
}

// collectStrays adds the strays in n, the value at path, to p.strays. f is the last key in path that the schema has, and depth is
// the number of keys that follow f. For the path service.proxy.config, f is service.proxy and depth is 1.
func (p *problems) collectStrays(f *field, n *treeNode, path string, depth int) {
	// The keys of the schema stand directly in f. In a map of objects, they stand one level deeper, below each object's name.
	hasKnownKeys := depth == 0
	if f.kind == kindObjectMap {
		hasKnownKeys = depth == 1
	}
	for _, object := range n.items() {
		for _, key := range object.keys() {
			name, value, path := strings.ToLower(key), object.at(key), subPath(path, key)
			if child := f.children[name]; child != nil && hasKnownKeys {
				p.collectStrays(child, value, path, 0)
				continue
			}
			straysBefore := len(p.strays)
			for _, intended := range f.outerKeys(name, depth) {
				p.recordIfStray(stray{intended: intended, path: path, value: value, mayBeData: f.mayHaveData(intended, value, depth)})
			}
			if len(p.strays) == straysBefore { // the key is no stray, but its value may contain one
				p.collectStrays(f, value, path, depth+1)
			}
		}
	}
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
			p.reportOnce("stray "+s.path, doubtfulProtection, s.intended, text, s.value.place, s.path, s.intended.path)
		default:
			p.report(lostProtection, s.intended, text+": the agent would run without this protection; move the key, or remove it",
				s.value.place, s.path, s.intended.path)
		}
	}
}
