package acl

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"weak"

	"lictor/rpc/wire"
)

// Shared compiles the rules of tokens, and deduplicates them. Rules that several tokens have in common exist only once, for as
// long as one of the tokens is in use. The zero value is ready to use, and is safe for concurrent use.
type Shared struct {
	policies interned[policyKey, compiled]
	sets     interned[string, ruleSet] // merged sets, by the IDs of their parts
	rules    interned[RulesID, Rules]
}

// policyKey is what a policy was compiled from. The fields depend on the source:
//
//	source         name                    rules      template
//	policy         name of the policy      its text   ""
//	legacy token   ""                      its text   "legacy token"
//	template       value of the variable   ""         ID of the template
type policyKey struct{ name, rules, template string }

// policy returns the rules of a policy.
func (s *Shared) policy(p *wire.ACLPolicy) (*compiled, error) {
	return s.policies.get(policyKey{name: p.Name, rules: p.Rules}, func() (*compiled, error) {
		rules, err := ParseStored(p.Rules)
		if err != nil {
			return nil, fmt.Errorf("policy %q: %w", p.Name, err)
		}
		return compileAs(p.Name, rules), nil
	})
}

// legacy returns the rules that a legacy token has itself.
func (s *Shared) legacy(t *wire.ACLToken) (*compiled, error) {
	const name = "legacy token"
	if t.Type == wire.ACLLegacyManagement {
		return s.policy(&wire.ACLPolicy{Name: name, Rules: ManagementRules})
	}
	return s.policies.get(policyKey{rules: t.Rules, template: name}, func() (*compiled, error) {
		rules, err := ParseLegacy(t.Rules)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		return compileAs(name, rules), nil
	})
}

// template returns the rules of a templated policy, with u.name as the value of its variable.
func (s *Shared) template(u templateUse) *compiled {
	c, _ := s.policies.get(policyKey{name: u.name, template: u.template.ID}, func() (*compiled, error) {
		return compileAs(u.String(), u.template.Rules(u.name)), nil
	})
	return c
}

// compileAs compiles the rules of a policy with this name.
func compileAs(policy string, rules []Rule) *compiled {
	for i := range rules {
		rules[i].Policy = policy
	}
	return compile(rules)
}

// merge merges the rules of several policies. fallback is the default policy, as in Merge.
func (s *Shared) merge(fallback Level, policies []*compiled) *Rules {
	merged := merge(fallback, policies, func(parts []*ruleSet) *ruleSet {
		slices.SortFunc(parts, func(a, b *ruleSet) int { return cmp.Compare(a.id, b.id) })
		parts = slices.Compact(parts)
		key := make([]byte, 0, 8*len(parts))
		for _, p := range parts {
			key = binary.LittleEndian.AppendUint64(key, p.id)
		}
		set, _ := s.sets.get(string(key), func() (*ruleSet, error) { return mergeSets(parts), nil })
		return set
	})
	rules, _ := s.rules.get(merged.ID(), func() (*Rules, error) { return merged, nil })
	return rules
}

// interned is a map with weak values: an entry lasts only while its value is referenced elsewhere.
type interned[K comparable, V any] struct {
	mu     sync.Mutex // guards values
	values map[K]weak.Pointer[V]
}

// get returns the value for a key. If there is none, it calls create. Two callers may do that at the same
// time, but they get the same value.
func (m *interned[K, V]) get(key K, create func() (*V, error)) (*V, error) {
	m.mu.Lock()
	v := m.values[key].Value()
	m.mu.Unlock()
	if v != nil {
		return v, nil
	}
	v, err := create()
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if other := m.values[key].Value(); other != nil {
		return other, nil
	}
	if m.values == nil {
		m.values = map[K]weak.Pointer[V]{}
	}
	m.values[key] = weak.Make(v)
	runtime.AddCleanup(v, m.forget, key)
	return v, nil
}

// forget removes the entry for a key if its value has been garbage collected.
func (m *interned[K, V]) forget(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p, ok := m.values[key]; ok && p.Value() == nil {
		delete(m.values, key)
	}
}

// Footprint measures the memory that the rules of several tokens take. Shared rules count once.
type Footprint struct {
	Bytes int
	users map[*ruleSet]int // the reference count of each set
}

// Add adds the rules of a token. rules may be nil.
func (f *Footprint) Add(rules *Rules) { f.countRules(rules, 1) }

// Remove removes rules that were added.
func (f *Footprint) Remove(rules *Rules) { f.countRules(rules, -1) }

func (f *Footprint) countRules(rules *Rules, delta int) {
	if f.users == nil {
		f.users = map[*ruleSet]int{}
	}
	if rules != nil {
		f.countSets(rules.byResource[:], delta)
	}
}

// countSets adds delta, which is 1 or -1, to the reference count of each set. The memory of a set and of its parts counts while the
// reference count is above 0.
func (f *Footprint) countSets(sets []*ruleSet, delta int) {
	for _, s := range sets {
		if s == nil {
			continue
		}
		before := f.users[s]
		f.users[s] += delta
		if f.users[s] == 0 {
			delete(f.users, s)
		}
		// The set has got its first user, or lost its last one.
		if before == 0 || before+delta == 0 {
			f.Bytes += delta * s.bytes
			f.countSets(s.parts, delta)
		}
	}
}
