package acl

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"lictor/rpc/wire"
)

// This file merges the rules of policies, and finds the rule for an object. Each policy is compiled into one ruleSet for each
// resource. The Rules of a token point to these sets, or to a merged set if several of its policies have rules for a resource.

// Rule is one rule of a policy.
type Rule struct {
	Name     string // "" for a resource without names
	Policy   string // name of the policy, for explanations
	Resource Resource
	Prefix   bool // the rule is for all names that begin with Name
	Level    Level
}

// String returns the rule as it is written in a policy.
func (r Rule) String() string {
	if !r.Resource.Named() {
		return fmt.Sprintf("%s = %q", r.Resource, r.Level)
	}
	resource, key := r.Resource.String(), "policy"
	if r.Resource == Intention {
		resource, key = Service.String(), "intentions"
	}
	if r.Prefix {
		resource += "_prefix"
	}
	return fmt.Sprintf("%s %s { %s = %q }", resource, quote(r.Name), key, r.Level)
}

// quote returns a name as a string of HCL. In HCL, ${ begins a part that ends with }, and not
// with the next quotation mark.
func quote(name string) string {
	return strings.ReplaceAll(strconv.Quote(name), "${", `\x24{`)
}

// Rules are the merged rules of a token. They are immutable, so any goroutine may use them.
type Rules struct {
	byResource [endOfResources]*ruleSet // nil for a resource without rules
	// fallback applies if no rule matches: Write if the default policy is "allow", else Deny.
	fallback Level
	digest   uint64 // a hash of the rules that can be compared between agents: see Caller.Stamp
	// readAllDigests caches the hash of which objects of a resource may be read. It is 0 until a stamp has needed it.
	readAllDigests [endOfResources]atomic.Uint64
}

// ruleSet has the rules for one resource. Their names are case-folded (see Resource.fold), and each list is sorted by name. A
// ruleSet is immutable, and tokens share it.
type ruleSet struct {
	exact  []*Rule
	prefix []*Rule
	// shorter links the prefix rules into a tree. shorter[i] is the index of the rule with the longest name that is a proper
	// prefix of prefix[i].Name, or -1.
	shorter []int32

	id     uint64     // unique in this process, and not 0
	digest uint64     // equal in all processes for the same rules from the same number of policies
	policy *compiled  // the policy that the rules are from; nil if they are from several policies
	parts  []*ruleSet // the sets that were merged into this set
	bytes  int        // memory of this set, without its parts
}

// lastSetID is the last id of a ruleSet.
var lastSetID atomic.Uint64

// compiled has the rules of one policy, by resource. The cache in Shared has only a weak pointer to a compiled, and tokens point
// only to its ruleSets. ruleSet.policy points back, so that the compiled stays in the cache while a token uses one of the sets.
type compiled struct{ byResource [endOfResources]*ruleSet }

// The size of a Rule, and of a ruleSet without its lists.
const ruleBytes, setBytes = 40, 128

// compile returns rules in the form in which they are looked up.
func compile(rules []Rule) *compiled {
	var byResource [endOfResources][]Rule
	for _, r := range rules {
		if !r.Resource.valid() || r.Level == Unset || r.Level > Write {
			continue
		}
		r.Name = r.Resource.fold(r.Name)
		byResource[r.Resource] = append(byResource[r.Resource], r)
	}
	c := &compiled{}
	for res, rules := range byResource {
		if len(rules) > 0 {
			c.byResource[res] = newRuleSet(slices.Clip(rules))
			c.byResource[res].policy = c
		}
	}
	return c
}

func newRuleSet(rules []Rule) *ruleSet {
	slices.SortStableFunc(rules, func(a, b Rule) int { return cmp.Compare(a.Name, b.Name) })
	s := &ruleSet{digest: digestOfRules(rules)}
	for i := range rules {
		list := &s.exact
		if rules[i].Prefix {
			list = &s.prefix
		}
		if last := len(*list) - 1; last >= 0 && (*list)[last].Name == rules[i].Name {
			(*list)[last] = prevailing((*list)[last], &rules[i])
		} else {
			*list = append(*list, &rules[i])
		}
		s.bytes += ruleBytes + len(rules[i].Name)
	}
	s.exact, s.prefix = slices.Clone(s.exact), slices.Clone(s.prefix) // drop the spare capacity
	s.complete()
	return s
}

// complete computes the fields that are derived from the lists.
func (s *ruleSet) complete() {
	s.id = lastSetID.Add(1)
	s.shorter = make([]int32, len(s.prefix))
	for i, r := range s.prefix {
		s.shorter[i] = s.longestPrefix(r.Name, int32(i)-1)
	}
	s.bytes += setBytes + 8*(cap(s.exact)+cap(s.prefix)+len(s.parts)) + 4*len(s.shorter) // 8 bytes per pointer, 4 per index
}

// Merge merges the rules of several policies. If two policies have a rule for the same name, the precedence is deny, write, list,
// read. fallback is the default policy: Write permits, and every other level denies.
func Merge(fallback Level, policies ...[]Rule) *Rules {
	all := make([]*compiled, len(policies))
	for i, rules := range policies {
		all[i] = compile(rules)
	}
	return merge(fallback, all, mergeSets)
}

// merge returns the rules of several policies. If more than one has rules for a resource, mergeSets
// merges them.
func merge(fallback Level, policies []*compiled, mergeSets func([]*ruleSet) *ruleSet) *Rules {
	if fallback != Write {
		fallback = Deny
	}
	m := &Rules{fallback: fallback}
	for res := range m.byResource {
		var sets []*ruleSet
		for _, p := range policies {
			if s := p.byResource[res]; s != nil {
				sets = append(sets, s)
			}
		}
		switch len(sets) {
		case 0:
		case 1:
			m.byResource[res] = sets[0]
		default:
			m.byResource[res] = mergeSets(sets)
		}
	}
	m.digest = m.digestOfSets()
	return m
}

func mergeSets(parts []*ruleSet) *ruleSet {
	exact, prefix := make([][]*Rule, len(parts)), make([][]*Rule, len(parts))
	for i, p := range parts {
		exact[i], prefix[i] = p.exact, p.prefix
	}
	s := &ruleSet{exact: mergeLists(exact), prefix: mergeLists(prefix), parts: parts}
	for _, p := range parts {
		s.digest += p.digest // a sum, because the order of the parts differs between processes
	}
	s.complete()
	return s
}

// mergeLists merges sorted lists. It changes none of them, but overwrites the outer slice.
func mergeLists(lists [][]*Rule) []*Rule {
	n := 0
	for _, l := range lists {
		n += len(l)
	}
	lists = slices.DeleteFunc(lists, func(l []*Rule) bool { return len(l) == 0 })
	if len(lists) == 0 {
		return nil
	}
	// The names of different policies often do not overlap. In this order, such lists only need to be concatenated.
	slices.SortFunc(lists, func(a, b []*Rule) int { return strings.Compare(a[0].Name, b[0].Name) })
	return mergeInto(make([]*Rule, n), make([]*Rule, n), lists)
}

// mergeInto merges sorted lists into the buffer dst. Both dst and scratch must be large enough for all
// rules. If there is only one list, mergeInto returns that list.
func mergeInto(dst, scratch []*Rule, lists [][]*Rule) []*Rule {
	if len(lists) == 1 {
		return lists[0]
	}
	half, n := len(lists)/2, 0
	for _, l := range lists[:half] {
		n += len(l)
	}
	// As in a merge sort, each half is merged into scratch, with dst as its scratch space. The halves are then merged into dst.
	a, b := mergeInto(scratch[:n], dst[:n], lists[:half]), mergeInto(scratch[n:], dst[n:], lists[half:])
	merged := dst[:0]
	if a[len(a)-1].Name < b[0].Name {
		return append(append(merged, a...), b...)
	}
	for len(a) > 0 && len(b) > 0 {
		switch order := strings.Compare(a[0].Name, b[0].Name); {
		case order < 0:
			merged, a = append(merged, a[0]), a[1:]
		case order > 0:
			merged, b = append(merged, b[0]), b[1:]
		default:
			merged, a, b = append(merged, prevailing(a[0], b[0])), a[1:], b[1:]
		}
	}
	return append(append(merged, a...), b...)
}

// prevailing returns the rule that wins if two policies have a rule for the same name: deny, or else the higher level.
func prevailing(a, b *Rule) *Rule {
	switch {
	case a.Level == Deny:
		return a
	case b.Level == Deny:
		return b
	case a.Level >= b.Level:
		return a
	}
	return b
}

// longestPrefix follows s.shorter from the index i to the first rule that is a prefix of name. It returns -1 if there is none.
func (s *ruleSet) longestPrefix(name string, i int32) int32 {
	for i >= 0 && !strings.HasPrefix(name, s.prefix[i].Name) {
		i = s.shorter[i]
	}
	return i
}

// fold returns the form of a name that rules are looked up by.
func (r Resource) fold(name string) string {
	switch {
	case !resources[r].named:
		return ""
	case resources[r].ignoresCase:
		return wire.Fold(name)
	}
	return name
}

// search returns the index of the first rule whose name does not sort before name.
func search(rules []*Rule, name string) int {
	low, high := 0, len(rules)
	for low < high {
		if middle := (low + high) / 2; rules[middle].Name < name {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}

// find returns the rule that applies to a name: the exact rule, or else the rule with the longest prefix. It returns nil if there
// is none.
func (s *ruleSet) find(name string) *Rule {
	if s == nil {
		return nil
	}
	if i := search(s.exact, name); i < len(s.exact) && s.exact[i].Name == name {
		return s.exact[i]
	}
	return s.findPrefix(name)
}

// findPrefix returns the rule with the longest prefix of name, or nil. It starts at the last rule that does not sort after name,
// and follows s.shorter from there. For example, with rules for "a/", "a/b/" and "b/", the search for "a/c" starts at "a/b/", and
// ends at "a/".
//
// The search cannot miss the wanted prefix, because everything that sorts between that prefix and name begins with that prefix.
func (s *ruleSet) findPrefix(name string) *Rule {
	i := int32(search(s.prefix, name))
	if int(i) == len(s.prefix) || s.prefix[i].Name != name {
		i--
	}
	i = s.longestPrefix(name, i)
	if i < 0 {
		return nil
	}
	return s.prefix[i]
}

// RulesID identifies rules within this process. Rules with the same ID are equal. Equal rules may have different IDs. A RulesID
// does not keep the rules in memory.
type RulesID struct {
	sets     [endOfResources]uint64
	fallback Level
}

// ID returns the ID of the rules. It takes the same time for any number of rules.
func (m *Rules) ID() (id RulesID) {
	if m == nil {
		return id
	}
	for res, set := range m.byResource {
		if set != nil {
			id.sets[res] = set.id
		}
	}
	id.fallback = m.fallback
	return id
}

// Find returns the rule that decides about an object. If no rule matches, the result has no Policy, and has the level of the
// default policy. The default policy never permits access to the resource ACL.
func (m *Rules) Find(res Resource, name string) Rule {
	if r := m.find(res, name); r != nil {
		return *r
	}
	return Rule{Resource: res, Name: name, Level: m.defaultLevel(res)}
}

func (m *Rules) find(res Resource, name string) *Rule {
	if m == nil || !res.valid() {
		return nil
	}
	r := m.byResource[res].find(res.fold(name))
	if r == nil && resources[res].parent != 0 { // a resource without a rule inherits the rule of its parent resource
		r = m.byResource[resources[res].parent].find("")
	}
	return r
}

// defaultLevel returns the level that applies if no rule matches.
func (m *Rules) defaultLevel(res Resource) Level {
	if m == nil || !res.valid() || res == ACL {
		return Deny
	}
	return m.fallback
}

// Allow reports whether the rules permit a level of access for an object.
func (m *Rules) Allow(res Resource, name string, level Level) bool {
	return m.permits(m.find(res, name), res, level)
}

// permits reports whether a rule permits a level of access. If the rule is nil, the default policy decides.
func (m *Rules) permits(r *Rule, res Resource, level Level) bool {
	if r == nil {
		return m.defaultLevel(res).includes(level)
	}
	return r.Level.includes(level)
}

// AllowTree reports whether the rules permit a level of access for every name that begins with prefix,
// whether such an object exists or not.
func (m *Rules) AllowTree(res Resource, prefix string, level Level) bool {
	return !m.someNameGets(res, prefix, level, denial)
}

// AllowSome reports whether the rules permit a level of access for at least one name that begins with prefix,
// whether such an object exists or not.
func (m *Rules) AllowSome(res Resource, prefix string, level Level) bool {
	return m.someNameGets(res, prefix, level, permit)
}

// AllowOther reports whether the rules permit a level of access for at least one name other than name.
func (m *Rules) AllowOther(res Resource, name string, level Level) bool {
	if m == nil || !res.Named() || m.byResource[res] == nil {
		return m.Allow(res, "", level) // all names are alike
	}
	set, name := m.byResource[res], res.fold(name)
	permitsOther := func(r *Rule) bool { return r.Level.includes(level) && (r.Prefix || r.Name != name) }
	return m.permits(set.findPrefix(""), res, level) ||
		slices.ContainsFunc(set.prefix, permitsOther) || slices.ContainsFunc(set.exact, permitsOther)
}

// decision is a result of Allow.
type decision int

const (
	denial decision = iota
	permit
)

// someNameGets reports whether Allow returns the given decision for at least one name that begins with prefix.
func (m *Rules) someNameGets(res Resource, prefix string, level Level, wanted decision) bool {
	allowed := wanted == permit
	if m == nil || !res.Named() || m.byResource[res] == nil {
		return m.Allow(res, "", level) == allowed // all names are alike
	}
	set, prefix := m.byResource[res], res.fold(prefix)
	// First try the rule for the prefix itself. It always decides about some names, because narrower rules cannot cover all
	// names with that prefix. Then try each narrower rule.
	if m.permits(set.findPrefix(prefix), res, level) == allowed {
		return true
	}
	for _, rules := range [...][]*Rule{set.exact, set.prefix} {
		for _, r := range rules[search(rules, prefix):] {
			if !strings.HasPrefix(r.Name, prefix) {
				break
			}
			if r.Level.includes(level) == allowed {
				return true
			}
		}
	}
	return false
}
