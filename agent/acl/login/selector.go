package login

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/go-bexpr"
	"github.com/hashicorp/go-bexpr/grammar"

	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file checks the selectors of binding rules before they are evaluated. The filter library treats an unknown attribute like
// an absent attribute. So != would be true for a mistyped name, and would give rights to everybody.
//
// A claim is "unmapped" if the auth method gives it no name in ClaimMappings or ListClaimMappings. No identity then has that
// attribute. For example, if value.team is mapped and value.typo is not:
//
//	value.typo != "x"                          matches nobody, although the library would match everybody
//	value.typo == "x"                          matches nobody
//	value.typo == "x" or value.team == "ops"   the second part decides
//
// All three are valid, because the operator may map the claim later.

// kind is what a name in a selector stands for.
type kind int

const (
	noAttribute kind = iota // a name that no identity has
	oneText                 // value.team
	textList                // list.groups
	textMap                 // value
	listMap                 // list
	listIndex               // i in: any list.groups as i, group { ... }
)

func (k kind) isMap() bool { return k == textMap || k == listMap }

// attributes has the kind of each name that a selector can use, such as value and value.team.
type attributes map[string]kind

// check analyzes a selector. It returns an error if the selector is invalid.
func (a attributes) check(selector string) (*selectorCheck, error) {
	c := &selectorCheck{attributes: a}
	if selector == "" {
		return c, nil
	}
	eval, tree, err := filter.ParseTree(selector)
	if errors.Is(err, wire.ErrOverLimit) {
		return nil, err
	}
	if err != nil {
		return nil, errNoFilter
	}
	c.eval = eval
	if !c.canBe(true, tree, nil) {
		c.matchesNobody = true
	}
	return c, c.fault
}

// matches reports whether a selector is true for an identity. It returns an error if the selector is invalid or can never match.
func (a attributes) matches(selector string, id *Identity) (bool, error) {
	if selector == "" {
		return true, nil
	}
	c, err := a.check(selector)
	if err != nil {
		return false, err
	}
	if c.matchesNobody {
		return false, a.unknownAttributeError(c.unmapped)
	}
	if slices.ContainsFunc(c.matchIfAbsent, id.mayHaveUnreported) {
		// The identity provider has not reported an attribute whose absence can make the selector true, as in
		// "contractors" not in list.groups. If that counted as a match, an outage of the provider would give rights.
		return false, nil
	}
	ok, err := c.eval.Evaluate(id.groups)
	return ok && err == nil, nil
}

var errNoFilter = errors.New(`it is not a filter expression, such as value.team == "ops"`)

func (a attributes) unknownAttributeError(name string) error {
	return fmt.Errorf("the auth method has no attribute %.64q, only %s", name, strings.Join(slices.Sorted(maps.Keys(a)), ", "))
}

// selectorCheck analyzes one selector statically, without an identity.
type selectorCheck struct {
	attributes attributes
	eval       *bexpr.Evaluator // nil for an empty selector
	fault      error            // a reason why the selector is invalid
	unmapped   string           // a name that no identity has, and that keeps a part of the selector from matching
	// matchesNobody is set if unmapped claims keep the selector from matching, or if it relies on the absence of such a claim.
	matchesNobody bool
	// matchIfAbsent has the attributes whose absence can make the selector match.
	matchIfAbsent []string
}

// canBe reports whether a part of a selector can evaluate to outcome, and records in c what it finds on the way. outcome is the
// value that helps the whole selector to match: it is true at the top, and each "not" inverts it. declaredVars has the variables
// that the enclosing "any" and "all" expressions declare.
func (c *selectorCheck) canBe(outcome bool, part any, declaredVars attributes) bool {
	switch p := part.(type) {
	case *grammar.UnaryExpression: // not
		return c.canBe(!outcome, p.Operand, declaredVars)
	case *grammar.BinaryExpression:
		left, right := c.canBe(outcome, p.Left, declaredVars), c.canBe(outcome, p.Right, declaredVars)
		// For "and" to be true, or "or" to be false, both sides must have that value. Otherwise one side is enough.
		if outcome == (p.Operator == grammar.BinaryOpAnd) {
			return left && right
		}
		return left || right
	case *grammar.MatchExpression:
		return c.matchCanBe(outcome, p, declaredVars)
	case *grammar.CollectionExpression:
		return c.collectionCanBe(outcome, p, declaredVars)
	}
	c.fault = errNoFilter
	return false
}

// matchCanBe is canBe for one comparison. It sets c.fault if the operator does not fit the kind of the attribute.
func (c *selectorCheck) matchCanBe(outcome bool, m *grammar.MatchExpression, declaredVars attributes) bool {
	// NotPresentDisposition is the result of the operator for an attribute that the identity does not have.
	absenceMatches := outcome == m.Operator.NotPresentDisposition()
	k := c.checkName(m.Selector, declaredVars, absenceMatches)
	if k == noAttribute {
		return false
	}
	fits := false
	switch m.Operator {
	case grammar.MatchEqual, grammar.MatchNotEqual:
		fits = k == oneText || k == listIndex
	case grammar.MatchIsEmpty, grammar.MatchIsNotEmpty:
		fits = k != listIndex
	case grammar.MatchIsNil, grammar.MatchIsNotNil:
		wantsAbsentText := k == oneText && absenceMatches // the library fails on a text that is present
		fits = k == textList || wantsAbsentText
	case grammar.MatchMatches, grammar.MatchNotMatches:
		fits = k == oneText
		if _, err := regexp.Compile(m.Value.Raw); err != nil {
			c.fault = err
		}
	case grammar.MatchIn, grammar.MatchContains, grammar.MatchNotIn, grammar.MatchNotContains:
		fits = k != listIndex
		// On a map, these operators test for a key. A key without a mapping is never present, so only a test for its absence can
		// succeed.
		name := m.Selector.Path[0] + "." + m.Value.Raw
		isUnmappedKey := k.isMap() && c.attributes[name] == noAttribute
		if isUnmappedKey && !absenceMatches {
			c.unmapped = name
			return false
		}
	}
	if !fits {
		c.fault = fmt.Errorf("the operator %q does not fit %.64q: compare a text with == or matches, and search a list or a map with in",
			m.Operator, m.Selector)
	}
	return true
}

// collectionCanBe is canBe for an "any" or "all" expression.
func (c *selectorCheck) collectionCanBe(outcome bool, e *grammar.CollectionExpression, declaredVars attributes) bool {
	// For an empty collection, "all" is true and "any" is false.
	emptyMatches := outcome == (e.Op == grammar.CollectionOpAll)
	// These are the kinds of the variables that the expression declares: one in "as single", or two in "as index, element".
	var single, index, element kind
	switch c.checkName(e.Selector, declaredVars, emptyMatches) {
	case noAttribute:
		return false
	case textList:
		single, index, element = oneText, listIndex, oneText
	case textMap:
		single, index, element = oneText, oneText, oneText
	case listMap:
		single, index, element = oneText, oneText, textList
	default:
		c.fault = fmt.Errorf("%.64q has no elements", e.Selector)
		return false
	}
	inner := attributes{}
	maps.Copy(inner, declaredVars)
	for _, b := range []struct {
		name string
		kind kind
	}{{e.NameBinding.Default, single}, {e.NameBinding.Index, index}, {e.NameBinding.Value, element}} {
		if b.name != "" {
			inner[b.name] = b.kind
		}
	}
	return c.canBe(outcome, e.Inner, inner) || emptyMatches
}

// checkName returns the kind of a name in a selector. absenceMatches says that an identity without this attribute would satisfy
// the part of the selector that has the name. Such an attribute is added to c.matchIfAbsent.
//
// For an unknown name, checkName returns noAttribute and sets c.unmapped. It also sets c.fault, unless the name is that of a claim,
// which the operator may still map.
func (c *selectorCheck) checkName(s grammar.Selector, declaredVars attributes, absenceMatches bool) kind {
	name, scope := strings.Join(s.Path, "."), c.attributes
	if len(s.Path) > 0 && declaredVars[s.Path[0]] != noAttribute {
		scope = declaredVars
	} else if absenceMatches {
		c.matchIfAbsent = append(c.matchIfAbsent, name)
	}
	if len(s.Path) <= 2 && scope[name] != noAttribute {
		return scope[name]
	}
	c.unmapped = name
	c.matchesNobody = c.matchesNobody || absenceMatches
	isUnmappedClaim := len(s.Path) == 2 && scope[s.Path[0]].isMap() && s.Path[0] != "serviceaccount" // whose attributes are fixed
	if !isUnmappedClaim {
		c.fault = c.attributes.unknownAttributeError(name)
	}
	return noAttribute
}
