package config

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lictor/agent/config/discover"
)

// value is the value of one key.
type value struct {
	text   any // string, bool, int64, float64, []string or map[string]string
	secret Secret
	digest [sha256.Size]byte // of the whole value, if text shows only a part of it
	reload bool              // a reload applies a change
	hidden bool              // the value is in secret, not in text
}

// shown returns the value as it may be printed.
func (v value) shown() any {
	if v.hidden {
		return "hidden"
	}
	switch t := v.text.(type) {
	case []string:
		return slices.Clone(t)
	case map[string]string:
		return maps.Clone(t)
	}
	return v.text
}

func (v value) equal(o value) bool {
	if v.hidden || o.hidden {
		return v.hidden == o.hidden && v.secret.Equal(o.secret)
	}
	if v.digest != o.digest {
		return false
	}
	switch t := v.text.(type) {
	case []string:
		u, ok := o.text.([]string)
		return ok && slices.Equal(t, u)
	case map[string]string:
		u, ok := o.text.(map[string]string)
		return ok && maps.Equal(t, u)
	}
	switch o.text.(type) {
	case []string, map[string]string:
		return false
	}
	return v.text == o.text
}

// flatten returns the values of all keys that are set, for DebugMap and Diff. It leaves out
// keys that have no effect.
func (b *builder) flatten() map[string]value {
	out := map[string]value{}
	var walk func(f *field, n *treeNode)
	walk = func(f *field, n *treeNode) {
		for _, key := range n.keys {
			child, item := f.children[key], n.obj[key]
			if child == nil || child.later || child.quiet {
				continue
			}
			v := value{reload: child.reload}
			switch child.kind {
			case kindObject:
				walk(child, item)
				continue
			case kindObjects:
				v.text, v.digest = names(item), digest(child, item)
			case kindObjectMap:
				v.text, v.digest = slices.Sorted(slices.Values(item.keys)), digest(nil, item)
			case kindSecret:
				v.hidden, v.secret = true, NewSecret([]byte(item.str))
			case kindBool:
				v.text = item.boolean
			case kindInt:
				v.text = item.integer
			case kindFloat:
				v.text = item.number
			case kindList:
				v.text = b.list(child.path)
				if strings.HasPrefix(child.path, "retry_join") {
					v.text, v.digest = hideQueries(b.list(child.path))
				}
			case kindMap:
				v.text = b.dict(child.path)
			default:
				v.text = item.str
			}
			out[child.path] = v
		}
	}
	walk(schema(), b.tree)
	for key, text := range b.resolved {
		out[key] = value{text: text, reload: out[key].reload}
	}
	return out
}

// hideQueries replaces each cloud query in a list of addresses with a text that names only
// its provider, because a query may contain credentials. The digest of the hidden queries
// still shows whether they have changed.
func hideQueries(list []string) ([]string, [sha256.Size]byte) {
	sum := sha256.New()
	for i, text := range list {
		if discover.IsQuery(text) {
			fmt.Fprintf(sum, "%q", text)
			list[i] = "provider=..."
			if q, err := discover.Parse(text); err == nil {
				list[i] = q.String()
			}
		}
	}
	return list, [sha256.Size]byte(sum.Sum(nil))
}

// names returns the name, id or type of each object in a list. Other keys may contain secrets.
func names(list *treeNode) []string {
	out := []string{}
	for _, item := range list.list {
		name := ""
		for _, key := range []string{"name", "id", "type"} {
			if n := item.obj[key]; n != nil && name == "" {
				name = n.str
			}
		}
		out = append(out, name)
	}
	return out
}

// digest returns a hash of all keys of the objects in a list.
func digest(f *field, list *treeNode) [sha256.Size]byte {
	b, err := json.Marshal(list.raw(f))
	if err != nil {
		panic(err) // raw returns only strings, numbers, booleans, maps and lists
	}
	return sha256.Sum256(b)
}

// Diff returns the keys whose values differ between two configurations: those that a reload
// applies, and those that need a restart. It compares the settings, not the contents of
// files that they name. A certificate file with new contents is therefore no difference,
// and a reload must always read certificates again.
func Diff(old, new *Config) (reloadable, restart []string) {
	for _, key := range slices.Sorted(maps.Keys(union(old.settings, new.settings))) {
		was, before := old.settings[key]
		is, after := new.settings[key]
		if before == after && was.equal(is) {
			continue
		}
		if !before && isOff(is) || !after && isOff(was) {
			continue
		}
		f := schema().lookup(key)
		if f != nil && f.reload {
			reloadable = append(reloadable, key)
		} else {
			restart = append(restart, key)
		}
	}
	return reloadable, restart
}

// isOff reports whether a value is empty, which means the same as not setting the key.
func isOff(v value) bool {
	switch t := v.text.(type) {
	case string:
		return t == "" && !v.hidden
	case []string:
		return len(t) == 0
	case map[string]string:
		return len(t) == 0
	}
	return false
}

func union(a, b map[string]value) map[string]bool {
	out := make(map[string]bool, len(a)+len(b))
	for k := range a {
		out[k] = true
	}
	for k := range b {
		out[k] = true
	}
	return out
}
