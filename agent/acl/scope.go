package acl

import (
	"slices"
	"strings"
)

// This file tells whether an edit of the rules matters to a read. Most reads depend on only a few permissions.

// Scope lists the permissions on which the answer to a request can depend, whatever the data is. A nil Scope stands for all permissions.
type Scope []Objects

// Objects is a permission for one name, or for all names that begin with it.
type Objects struct {
	Permission
	IsPrefix bool
}

// ReadOne stands for the permission to read the object with a name.
func ReadOne(res Resource, name string) Objects { return Objects{Permission{res, name, Read}, false} }

// ReadAll stands for the permissions to read the objects whose names begin with prefix.
func ReadAll(res Resource, prefix string) Objects {
	return Objects{Permission{res, prefix, Read}, true}
}

// digestIn returns a hash of what the rules decide in a scope.
func (m *Rules) digestIn(scope Scope) uint64 {
	switch {
	case m == nil:
		return 0
	case scope == nil:
		return m.digest
	}
	var sum uint64
	for _, o := range scope {
		const fnvPrime = 1099511628211
		sum = (sum ^ m.digestFor(o)) * fnvPrime
	}
	return sum
}

func (m *Rules) digestFor(o Objects) uint64 {
	switch {
	case !o.IsPrefix || m.byResource[o.Resource] == nil:
		return digestOfDecisions(m.Allow(o.Resource, o.Name, o.Level), nil)
	case o != ReadAll(o.Resource, ""):
		return m.digestOfTree(o)
	}
	cached := &m.readAllDigests[o.Resource]
	if cached.Load() == 0 {
		cached.Store(m.digestOfTree(o))
	}
	return cached.Load()
}

// digestOfTree hashes the decision for a prefix, and the rules below it that make a difference. Rules that give the same decisions
// therefore have the same hash, however they are written.
func (m *Rules) digestOfTree(o Objects) uint64 {
	set, prefix := m.byResource[o.Resource], o.Resource.fold(o.Name)
	permits := func(r *Rule) bool { return m.permits(r, o.Resource, o.Level) }
	var exceptions []Rule
	for _, rules := range [...][]*Rule{set.exact, set.prefix} {
		for _, r := range rules[search(rules, prefix):] {
			if !strings.HasPrefix(r.Name, prefix) {
				break
			}
			wider := r.Name // the name under which the next wider rule is found
			if r.Prefix && r.Name != prefix {
				wider = r.Name[:len(r.Name)-1]
			}
			if permits(r) != permits(set.findPrefix(wider)) {
				exceptions = append(exceptions, Rule{Name: r.Name, Prefix: r.Prefix})
			}
		}
	}
	return digestOfDecisions(permits(set.findPrefix(prefix)), exceptions)
}

// digestOfDecisions hashes a decision and its exceptions. It never returns 0.
func digestOfDecisions(isAllowed bool, exceptions []Rule) uint64 {
	sum := uint64(1)
	if isAllowed {
		sum = 3
	}
	if len(exceptions) > 0 {
		sum |= digestOfRules(exceptions) << 2
	}
	return sum
}

// Edit has the names whose rules differ between two versions of a policy. The zero value has none.
type Edit struct {
	names *Rules // permits reading exactly these names
}

// EditBetween returns the difference between the rules of two versions of a policy.
func EditBetween(old, current *Rules) Edit {
	differs := map[Rule]bool{}
	for _, m := range [...]*Rules{old, current} {
		for _, set := range m.byResource {
			if set == nil {
				continue
			}
			for _, r := range slices.Concat(set.exact, set.prefix) {
				unnamed := *r
				unnamed.Policy = ""
				differs[unnamed] = !differs[unnamed] // a rule of both versions comes twice
			}
		}
	}
	var names []Rule
	for r, isInOneVersion := range differs {
		if isInOneVersion {
			r.Level = Read
			names = append(names, r)
		}
	}
	if names == nil {
		return Edit{}
	}
	return Edit{Merge(Deny, names)}
}

// Touches reports whether the edit may change a decision in a scope, for any token that has the policy.
func (e Edit) Touches(scope Scope) bool {
	touches := func(o Objects) bool {
		if o.IsPrefix {
			return e.names.AllowSome(o.Resource, o.Name, Read)
		}
		return e.names.Allow(o.Resource, o.Name, Read)
	}
	return e.names != nil && (scope == nil || slices.ContainsFunc(scope, touches))
}
