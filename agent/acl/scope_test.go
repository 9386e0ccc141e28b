package acl_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"lictor/agent/acl"
)

// Two stamps in a scope are equal exactly if the rules decide alike there. An edit that changes a decision touches the scope.
func TestStampsAndEditsInAScope(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	names := []string{"", "a", "b", "aa", "ab", "ba", "aab", "abb"}
	policy := func() (rules []acl.Rule) {
		for range random.IntN(4) {
			rules = append(rules, acl.Rule{
				Resource: acl.Key, Name: names[random.IntN(len(names))], Prefix: random.IntN(2) == 0, Level: acl.Deny + acl.Level(random.IntN(4)),
			})
		}
		return rules
	}
	decisions := func(rules *acl.Rules, o acl.Objects) (all string) {
		if !o.IsPrefix {
			return fmt.Sprint(rules.Allow(o.Resource, o.Name, o.Level))
		}
		for _, name := range append(names, "bb") {
			for _, name := range []string{name, name + "x"} {
				all += fmt.Sprint(len(name) >= len(o.Name) && name[:len(o.Name)] == o.Name && rules.Allow(o.Resource, name, o.Level))
			}
		}
		return all
	}
	for range 20000 {
		fallback := []acl.Level{acl.Deny, acl.Write}[random.IntN(2)]
		kept, old, current := policy(), policy(), policy()
		before, after := acl.Merge(fallback, kept, old), acl.Merge(fallback, current, kept)
		o := acl.Objects{Resource: acl.Key, Name: names[random.IntN(4)], Level: acl.Read + acl.Level(random.IntN(2)), IsPrefix: random.IntN(2) == 0}
		scope := acl.Scope{acl.ReadAll(acl.Node, ""), o}
		differs := decisions(before, o) != decisions(after, o)
		stampsDiffer := acl.NewCaller("x", before).StampIn(scope) != acl.NewCaller("x", after).StampIn(scope)
		touches := acl.EditBetween(acl.Merge(acl.Deny, old), acl.Merge(acl.Deny, current)).Touches(scope)
		if stampsDiffer != differs || differs && !touches {
			t.Fatalf("%v, beside %v, became %v. In %+v, the decisions differ: %t, the stamps differ: %t, the edit touches: %t",
				old, kept, current, o, differs, stampsDiffer, touches)
		}
	}
}
