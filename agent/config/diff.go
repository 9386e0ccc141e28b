package config

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"lictor/agent/config/discover"
)

// value is the value of one key, in a form that can be shown to people and compared. Secrets are only in the digest.
type value struct {
	display any               // for people: string, bool, int64, float64, []string or map[string]string
	digest  [sha256.Size]byte // of the whole value, if display has only a part of it
}

// isOff reports whether a value is missing or empty. The two are equivalent.
func (v value) isOff() bool {
	switch display := v.display.(type) {
	case []string:
		return len(display) == 0
	case map[string]string:
		return len(display) == 0
	}
	return v.display == nil || v.display == ""
}

// flatten returns the values of all keys that are set, for DebugMap and Diff. It leaves out
// keys that have no effect.
func (b *builder) flatten() map[string]value {
	out := map[string]value{}
	var walk func(f *field, n *treeNode)
	walk = func(f *field, n *treeNode) {
		for key, item := range n.parts().obj {
			switch child := f.children[key]; {
			case child == nil || child.later || child.quiet: // unknown, not implemented, or without effect
			case child.kind == kindObject:
				walk(child, item)
			default:
				out[child.path] = b.valueOf(child, item)
			}
		}
	}
	walk(schema(), b.tree)
	for key, words := range b.resolved { // addresses, with their templates and defaults applied
		out[key] = value{display: strings.Join(words, ", ")}
	}
	return out
}

// valueOf returns the value n of the key f. It shows nothing that may be secret.
func (b *builder) valueOf(f *field, n *treeNode) value {
	if f.isCAConfig() {
		return value{slices.Sorted(slices.Values(n.keys())), digest(nil, n)}
	}
	switch f.kind {
	case kindObjects:
		return value{names(n), digest(f, n)}
	case kindObjectMap:
		return value{slices.Sorted(slices.Values(n.keys())), digest(nil, n)}
	case kindSecret:
		return value{"hidden", sha256.Sum256([]byte(n.str))}
	case kindBool, kindInt:
		return value{display: n.raw(nil)}
	case kindFloat:
		return value{display: n.number()}
	case kindList:
		if slices.Contains(joinLists, f.path) {
			return value{hideQueries(b.list(f.path)), digest(nil, n)}
		}
		return value{display: b.list(f.path)}
	case kindOneOrList:
		if n.kind == listNode {
			return value{display: b.list(f.path)}
		}
	case kindMap:
		return value{display: b.dict(f.path)}
	}
	return value{display: n.str}
}

// joinLists are the keys that may have cloud queries: see builder.joinAddrs.
var joinLists = []string{"retry_join", "retry_join_wan", "auto_config.server_addresses"}

// hideQueries replaces each cloud query in a list of addresses with a text that names only
// its provider, because a query may contain credentials.
func hideQueries(list []string) []string {
	for i, text := range list {
		if discover.IsQuery(text) {
			list[i] = "provider=..."
			if q, err := discover.Parse(text); err == nil {
				list[i] = q.String()
			}
		}
	}
	return list
}

// names returns the name, id or type of each object in a list. Other keys may contain secrets.
func names(list *treeNode) []string {
	out := []string{}
	for _, item := range list.list() {
		out = append(out, cmp.Or(item.stringAt("name"), item.stringAt("id"), item.stringAt("type")))
	}
	return out
}

// digest returns a hash of everything in n that has an effect.
func digest(f *field, n *treeNode) [sha256.Size]byte {
	b, err := json.Marshal(n.raw(f))
	if err != nil {
		panic(err) // raw returns only strings, numbers, booleans, maps and lists
	}
	return sha256.Sum256(b)
}

// DebugMap returns every setting by its key, for people to read. The value of a secret is
// "hidden". The caller may change the map, but not the lists and maps in it.
func (c *Config) DebugMap() map[string]any {
	out := make(map[string]any, len(c.settings))
	for key, v := range c.settings {
		out[key] = v.display
	}
	return out
}

// Diff returns the keys whose values differ between two configurations: those that a reload
// applies, and those that need a restart. It compares the settings, not the contents of
// files that they name. A certificate file with new contents is therefore no difference,
// and a reload must always read certificates again.
func Diff(old, new *Config) (reloadable, restart []string) {
	both := maps.Clone(old.settings)
	maps.Copy(both, new.settings)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		switch oldValue, newValue := old.settings[key], new.settings[key]; {
		case reflect.DeepEqual(oldValue, newValue), oldValue.isOff() && newValue.isOff():
		case schema().lookup(key).reload:
			reloadable = append(reloadable, key)
		default:
			restart = append(restart, key)
		}
	}
	return reloadable, restart
}
