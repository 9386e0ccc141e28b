package acl_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

var (
	cases = flag.Int("cases", 50_000, "number of questions about random rules")
	seed  = flag.Uint64("seed", 1, "the seed of the random rules")
)

// evaluator answers the same questions as acl.Rules, as docs/reference/access-control.md says it and as slowly as that is.
type evaluator struct {
	allow bool // the default policy
	rules []acl.Rule
}

// strictest returns the level of the rules that fit, "deny" first, or Unset.
func (e evaluator) strictest(fits func(acl.Rule) bool) acl.Level {
	found := map[acl.Level]bool{}
	for _, r := range e.rules {
		if fits(r) {
			found[r.Level] = true
		}
	}
	for _, l := range []acl.Level{acl.Deny, acl.Write, acl.List, acl.Read} {
		if found[l] {
			return l
		}
	}
	return acl.Unset
}

// level returns what counts for a name. With tree, the name is a prefix, and rules for exactly
// this name do not count.
func (e evaluator) level(res acl.Resource, name string, tree bool) acl.Level {
	level := acl.Unset
	if !tree {
		level = e.strictest(func(r acl.Rule) bool { return r.Resource == res && !r.Prefix && r.Name == name })
	}
	for n := len(name); n >= 0 && level == acl.Unset; n-- {
		level = e.strictest(func(r acl.Rule) bool { return r.Resource == res && r.Prefix && r.Name == name[:n] })
	}
	switch {
	case level != acl.Unset:
		return level
	case res == acl.Mesh || res == acl.Peering:
		return e.level(acl.Operator, "", false)
	case e.allow && res != acl.ACL:
		return acl.Write
	}
	return acl.Deny
}

func (e evaluator) may(res acl.Resource, name string, want acl.Level) bool {
	return e.level(res, name, false) >= want
}

func (e evaluator) mayAll(res acl.Resource, prefix string, want acl.Level) bool {
	for _, r := range e.rules {
		same := func(o acl.Rule) bool { return o.Resource == res && o.Name == r.Name && o.Prefix == r.Prefix }
		if r.Resource == res && strings.HasPrefix(r.Name, prefix) && e.strictest(same) < want {
			return false
		}
	}
	return e.level(res, prefix, res.Named()) >= want
}

// TestRandomRules compares the answers about random policies, which go through their text. A
// million questions take some seconds: go test ./agent/acl -run TestRandomRules -cases 1000000 -seed 2
func TestRandomRules(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(*seed, 0))
	resources := []acl.Resource{acl.ACL, acl.Agent, acl.Event, acl.Key, acl.Keyring, acl.Mesh, acl.Node, acl.Operator,
		acl.Peering, acl.Query, acl.Service, acl.Session}
	name := func() string { // few letters, so that rules often meet
		b := make([]byte, random.IntN(5))
		for i := range b {
			b[i] = "ab/"[random.IntN(3)]
		}
		return string(b)
	}
	const each = 20 // questions about the same rules
	allowed := 0
	for range (*cases + each - 1) / each {
		var policies []*wire.ACLPolicy
		e := evaluator{allow: random.IntN(2) == 0}
		few := resources[random.IntN(len(resources)):]
		few = few[:1+random.IntN(len(few))]
		for p := range random.IntN(4) {
			var text []string
			plain := map[acl.Resource]bool{}
			for range random.IntN(8) {
				r := acl.Rule{Resource: few[random.IntN(len(few))], Level: acl.Deny + acl.Level(random.IntN(4))}
				if r.Level == acl.List && r.Resource != acl.Key || plain[r.Resource] {
					continue
				}
				if r.Resource.Named() {
					r.Name, r.Prefix = name(), random.IntN(2) == 0
				} else {
					plain[r.Resource] = true
				}
				e.rules = append(e.rules, r)
				text = append(text, r.String())
				if r.Resource == acl.Service {
					i := r
					i.Resource = acl.Intention
					i.Level = min(r.Level, acl.Read)
					e.rules = append(e.rules, i)
				}
			}
			policies = append(policies, &wire.ACLPolicy{ID: fmt.Sprint(p), Rules: strings.Join(text, "\n")})
		}
		fallback := acl.Deny
		if e.allow {
			fallback = acl.Write
		}
		rules, err := (&acl.Grant{Policies: policies}).Merge("dc1", fallback)
		if err != nil {
			t.Fatalf("%v: %v", e.rules, err)
		}
		for range each {
			res, asked, want := few[random.IntN(len(few))], name(), acl.Read+acl.Level(random.IntN(3))
			if res == acl.Service && random.IntN(3) == 0 {
				res = acl.Intention
			}
			if !res.Named() {
				asked = ""
			}
			got, expected := rules.Allow(res, asked, want), e.may(res, asked, want)
			if got != expected {
				t.Fatalf("Allow(%s, %q, %s) = %v, with the default %s and the rules\n%s", res, asked, want, got, fallback, written(e.rules))
			}
			if got {
				allowed++
			}
			if got, expected := rules.AllowTree(res, asked, want), e.mayAll(res, asked, want); got != expected {
				t.Fatalf("AllowTree(%s, %q, %s) = %v, with the default %s and the rules\n%s", res, asked, want, got, fallback, written(e.rules))
			}
		}
	}
	if allowed < *cases/5 || allowed > *cases*4/5 {
		t.Errorf("%d of %d questions had the answer yes: the rules are not random enough", allowed, *cases)
	}
}

func TestPrecedence(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		policies []string
		res      acl.Resource
		name     string
		want     string // the rule that decides, or a level of the default policy
	}{
		{[]string{`key "a" { policy = "read" } key_prefix "a" { policy = "write" }`}, acl.Key, "a", `key "a" { policy = "read" }`},
		{[]string{`key "a" { policy = "write" } key_prefix "a" { policy = "deny" }`}, acl.Key, "a", `key "a" { policy = "write" }`},
		{[]string{`key_prefix "" { policy = "deny" } key_prefix "a/b" { policy = "read" }`, `key_prefix "a/" { policy = "write" }`},
			acl.Key, "a/bc", `key_prefix "a/b" { policy = "read" }`},
		{[]string{`key "a" { policy = "read" }`, `key "a" { policy = "write" }`}, acl.Key, "a", `key "a" { policy = "write" }`},
		{[]string{`key "a" { policy = "write" }`, `key "a" { policy = "deny" }`}, acl.Key, "a", `key "a" { policy = "deny" }`},
		{[]string{`key "a" { policy = "list" }`, `key "a" { policy = "read" }`}, acl.Key, "a", `key "a" { policy = "list" }`},
		{[]string{`operator = "read"`}, acl.Mesh, "", `operator = "read"`},
		{[]string{`operator = "read"`, `mesh = "deny"`}, acl.Mesh, "", `mesh = "deny"`},
		{[]string{`operator = "read"`}, acl.Keyring, "", `keyring = "write"`},
		{nil, acl.ACL, "", `acl = "deny"`},
		{nil, acl.Resource(200), "", `resource 200 = "deny"`},

		// Names of services and nodes ignore case in the catalog, so they do here. Keys do not.
		{[]string{`service "Web" { policy = "deny" }`}, acl.Service, "wEB", `service "web" { policy = "deny" }`},
		{[]string{`node_prefix "DB" { policy = "deny" }`}, acl.Node, "db1", `node_prefix "db" { policy = "deny" }`},
		{[]string{`key "A" { policy = "deny" }`}, acl.Key, "a", `key "a" { policy = "write" }`},
	} {
		var all [][]acl.Rule
		for _, p := range test.policies {
			rules, err := acl.Parse(p)
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, rules)
		}
		if got := acl.Merge(acl.Write, all...).Find(test.res, test.name).String(); got != test.want {
			t.Errorf("%s %q is decided by %s, want %s", test.res, test.name, got, test.want)
		}
	}
}

func BenchmarkAllow(b *testing.B) {
	for _, n := range []int{1, 10, 1000} {
		rules, err := manyPolicies(n).Merge("dc1", acl.Deny)
		if err != nil {
			b.Fatal(err)
		}
		name := fmt.Sprintf("app/%d/config", n/2)
		b.Run(fmt.Sprintf("policies=%d", n), func(b *testing.B) {
			caller := acl.NewCaller("a", rules)
			b.ReportAllocs()
			for b.Loop() {
				if !caller.May(acl.Key, name, acl.Read) {
					b.Fatal("not allowed")
				}
			}
		})
	}
}

func BenchmarkMerge(b *testing.B) {
	for _, n := range []int{1, 1000} {
		grant := manyPolicies(n)
		b.Run(fmt.Sprintf("policies=%d", n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := grant.Merge("dc1", acl.Deny); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// manyPolicies returns a token with n policies of four rules each.
func manyPolicies(n int) *acl.Grant {
	g := &acl.Grant{}
	for i := range n {
		g.Policies = append(g.Policies, &wire.ACLPolicy{ID: fmt.Sprint(i), Name: fmt.Sprintf("app-%d", i), Rules: fmt.Sprintf(`
			key_prefix "app/%[1]d/" { policy = "read" }
			key "app/%[1]d/lock" { policy = "write" }
			service "app-%[1]d" { policy = "write" }
			node_prefix "" { policy = "read" }`, i)})
	}
	return g
}
