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

// Shared compiles the rules of tokens. What several tokens have in common exists only once, for as long
// as one of them is in use. The zero value is ready to use, and is safe for concurrent use.
type Shared struct {
	policies interned[source, compiled]
	sets     interned[string, ruleSet] // those merged of several policies, by the policies
	rules    interned[RulesID, Rules]
}

// source is what a policy was compiled from.
type source struct{ name, rules, template string }

// policy returns the rules of a policy.
func (s *Shared) policy(p *wire.ACLPolicy) (*compiled, error) {
	return s.policies.get(source{name: p.Name, rules: p.Rules}, func() (*compiled, error) {
		rules, err := ParseStored(p.Rules)
		if err != nil {
			return nil, fmt.Errorf("policy %q: %w", p.Name, err)
		}
		nameRules(rules, p.Name)
		return compile(rules), nil
	})
}

// legacy returns the rules that a legacy token has itself.
func (s *Shared) legacy(t *wire.ACLToken) (*compiled, error) {
	const name = "legacy token"
	if t.Type == wire.ACLLegacyManagement {
		return s.policy(&wire.ACLPolicy{Name: name, Rules: ManagementRules})
	}
	return s.policies.get(source{rules: t.Rules, template: name}, func() (*compiled, error) {
		rules, err := ParseLegacy(t.Rules)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		nameRules(rules, name)
		return compile(rules), nil
	})
}

// template returns the rules of a template for a name.
func (s *Shared) template(u templateUse) *compiled {
	c, _ := s.policies.get(source{name: u.name, template: u.template.ID}, func() (*compiled, error) {
		rules := u.template.Rules(u.name)
		nameRules(rules, u.String())
		return compile(rules), nil
	})
	return c
}

// merge merges the rules of several policies. See Merge for fallback.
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

// interned keeps values by key, for as long as somebody else uses them.
type interned[K comparable, V any] struct {
	mu     sync.Mutex // guards values
	values map[K]weak.Pointer[V]
}

// get returns the value for a key. If there is none, it calls fn. Two callers may do that at the same
// time, but they get the same value.
func (in *interned[K, V]) get(key K, fn func() (*V, error)) (*V, error) {
	in.mu.Lock()
	v := in.values[key].Value()
	in.mu.Unlock()
	if v != nil {
		return v, nil
	}
	v, err := fn()
	if err != nil {
		return nil, err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if other := in.values[key].Value(); other != nil {
		return other, nil
	}
	if in.values == nil {
		in.values = map[K]weak.Pointer[V]{}
	}
	in.values[key] = weak.Make(v)
	runtime.AddCleanup(v, in.forget, key)
	return v, nil
}

// forget removes the value for a key, if nobody uses it any more.
func (in *interned[K, V]) forget(key K) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if p, ok := in.values[key]; ok && p.Value() == nil {
		delete(in.values, key)
	}
}

// Footprint is how much memory the rules of several tokens take. What they share counts once.
type Footprint struct {
	Bytes int
	users map[*ruleSet]int
}

// Add adds the rules of a token. rules may be nil.
func (f *Footprint) Add(rules *Rules) { f.each(rules, f.addSet) }

// Remove removes rules that were added.
func (f *Footprint) Remove(rules *Rules) { f.each(rules, f.removeSet) }

func (f *Footprint) each(rules *Rules, fn func(*ruleSet)) {
	if rules == nil {
		return
	}
	for _, set := range rules.of {
		if set != nil {
			fn(set)
		}
	}
}

func (f *Footprint) addSet(s *ruleSet) {
	if f.users == nil {
		f.users = map[*ruleSet]int{}
	}
	f.users[s]++
	if f.users[s] > 1 {
		return
	}
	f.Bytes += s.bytes
	for _, p := range s.parts {
		f.addSet(p)
	}
}

func (f *Footprint) removeSet(s *ruleSet) {
	f.users[s]--
	if f.users[s] > 0 {
		return
	}
	delete(f.users, s)
	f.Bytes -= s.bytes
	for _, p := range s.parts {
		f.removeSet(p)
	}
}
