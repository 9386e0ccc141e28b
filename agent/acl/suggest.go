package acl

import (
	"cmp"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// Suggestion is a policy that permits what one caller has done.
type Suggestion struct {
	Accessor string
	From     string // address of a caller without a token
	Node     string // node of that caller, if the address does not identify a machine
	Refused  int    // number of uses that the caller's present rights do not permit
	Rules    string
}

// maxSuggested is the maximum number of rules for one resource and level. If a caller uses more
// objects, the rules are for prefixes of their names.
const maxSuggested = 8

// Suggest returns a small policy for each caller in a report. Each policy permits everything that the
// caller did, and little more.
func Suggest(uses []wire.ACLUse) []Suggestion {
	type caller struct{ accessor, from, node string }
	levels := map[caller]map[Rule]Level{} // the highest level that each caller has used; the Rule in the key has no Level
	refused := map[caller]int{}
	for _, u := range uses {
		res, level := ParseResource(u.Resource), ParseLevel(u.Access)
		if res == 0 || level == Unset || res == Intention {
			continue
		}
		c := caller{u.Accessor, u.From, u.Node}
		if !u.Allowed {
			refused[c] += max(u.Count, 1) // a need without a request stands for a coming one
		}
		if levels[c] == nil {
			levels[c] = map[Rule]Level{}
		}
		rule := Rule{Resource: res, Name: res.fold(u.Name), Prefix: u.Prefix}
		levels[c][rule] = max(levels[c][rule], level)
	}
	var out []Suggestion
	for c, usedLevels := range levels {
		var text strings.Builder
		for res := range endOfResources {
			for _, r := range fewRules(res, usedLevels) {
				text.WriteString(r.String())
				if r.Resource == ACL && r.Level == Write {
					text.WriteString(" # permits everything, because tokens can be made with it; snapshots need it")
				}
				text.WriteString("\n")
			}
		}
		out = append(out, Suggestion{c.accessor, c.from, c.node, refused[c], text.String()})
	}
	slices.SortFunc(out, func(a, b Suggestion) int {
		return cmp.Or(cmp.Compare(a.Accessor, b.Accessor), cmp.Compare(a.From, b.From), cmp.Compare(a.Node, b.Node))
	})
	return out
}

// fewRules returns rules for one resource that permit the given levels. It starts with the highest level, and leaves out rules
// that an earlier rule covers. More than maxSuggested rules of one level are replaced with rules for prefixes.
func fewRules(res Resource, levels map[Rule]Level) []Rule {
	byLevel := map[Level][]Rule{}
	for r, level := range levels {
		if r.Resource == res {
			r.Level = level
			byLevel[level] = append(byLevel[level], r)
		}
	}
	var out []Rule
	for level := Write; level > Deny; level-- {
		rules := byLevel[level]
		if len(rules) > maxSuggested {
			var names []string
			for _, r := range rules {
				names = append(names, r.Name)
			}
			rules = nil
			for p := range groupByPrefix(names, maxSuggested) {
				rules = append(rules, Rule{Resource: res, Name: p, Prefix: true, Level: level})
			}
		}
		for _, r := range rules {
			if !isCovered(out, r) {
				out = append(out, r)
			}
		}
	}
	// An exact rule or a longer prefix overrides a shorter prefix. So raise its level, or it would take away what the shorter
	// prefix permits.
	for i := range out {
		for _, other := range out {
			if other.Prefix && other.Level > out[i].Level && strings.HasPrefix(out[i].Name, other.Name) {
				out[i].Level = other.Level
			}
		}
	}
	slices.SortFunc(out, func(a, b Rule) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Level, b.Level)) })
	return out
}

// isCovered reports whether one of the rules permits everything that r permits.
func isCovered(rules []Rule, r Rule) bool {
	return slices.ContainsFunc(rules, func(o Rule) bool {
		coversByPrefix := o.Prefix && strings.HasPrefix(r.Name, o.Name)
		coversExactly := !r.Prefix && !o.Prefix && o.Name == r.Name
		covers := coversByPrefix || coversExactly
		return o.Level >= r.Level && covers
	})
}
