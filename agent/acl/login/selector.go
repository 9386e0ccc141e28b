package login

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"

	"lictor/rpc/wire/filter"
)

// This file decides which selectors of binding rules count. The library takes an attribute that does not
// exist for one that is missing, so != would be true for a mistyped name, and give rights to everybody.

// kind is what a name in a selector stands for.
type kind int

const (
	oneText   kind = iota + 1 // value.team
	textList                  // list.groups
	textMap                   // value
	listMap                   // list
	listIndex                 // i in: any list.groups as i, group { ... }
)

// attributes has the kind of each name that a selector can use, such as value and value.team.
type attributes map[string]kind

// matches reports whether a selector is true for an identity. It returns an error if the selector
// matches nobody. Stored rules can have such a selector, because their auth method may have changed.
func (a attributes) matches(selector string, id *Identity) (bool, error) {
	if selector == "" {
		return true, nil
	}
	if len(selector) > filter.MaxLength {
		return false, fmt.Errorf("it has more than %d bytes", filter.MaxLength)
	}
	eval, err := filter.Parse(selector)
	if err != nil {
		return false, errNoFilter
	}
	tree, err := grammar.Parse("", []byte(eval.Expression()))
	if err != nil {
		return false, errNoFilter
	}
	c := &selectorCheck{attributes: a}
	possible := c.canBe(true, tree, nil)
	if c.fault != nil {
		return false, c.fault
	}
	if !possible {
		return false, fmt.Errorf("it is never true: %w", a.unknown(c.unmapped))
	}
	ok, err := eval.Evaluate(id.groups)
	return ok && err == nil, nil
}

var errNoFilter = errors.New(`it is not a filter expression, such as value.team == "ops"`)

func (a attributes) unknown(name string) error {
	return fmt.Errorf("the auth method has no attribute %.64q, only %s", name, strings.Join(slices.Sorted(maps.Keys(a)), ", "))
}

// selectorCheck looks at one selector, without an identity.
type selectorCheck struct {
	attributes attributes
	fault      error  // a reason why the selector must not be used
	unmapped   string // a name that no identity has, and that keeps a part of the selector from matching
}

// canBe reports whether a part of a selector can have the result that a match needs of it. bound has the
// names that any and all around the part have given to their elements.
func (c *selectorCheck) canBe(want bool, part any, bound attributes) bool {
	switch p := part.(type) {
	case *grammar.UnaryExpression: // not
		return c.canBe(!want, p.Operand, bound)
	case *grammar.BinaryExpression:
		left, right := c.canBe(want, p.Left, bound), c.canBe(want, p.Right, bound)
		if want == (p.Operator == grammar.BinaryOpAnd) {
			return left && right
		}
		return left || right
	case *grammar.MatchExpression:
		return c.matchCanBe(want, p, bound)
	case *grammar.CollectionExpression:
		return c.collectionCanBe(want, p, bound)
	}
	c.fault = errNoFilter
	return false
}

func (c *selectorCheck) matchCanBe(want bool, m *grammar.MatchExpression, bound attributes) bool {
	k := c.kindOf(m.Selector, bound, want == m.Operator.NotPresentDisposition())
	if k == 0 {
		return false
	}
	fits := false
	switch m.Operator {
	case grammar.MatchEqual, grammar.MatchNotEqual:
		fits = k == oneText || k == listIndex
	case grammar.MatchIsEmpty, grammar.MatchIsNotEmpty:
		fits = k != listIndex
	case grammar.MatchIsNil, grammar.MatchIsNotNil:
		fits = k == textList || k == oneText && want == m.Operator.NotPresentDisposition() // the library fails on a text that is there
	case grammar.MatchMatches, grammar.MatchNotMatches:
		fits = k == oneText
		if _, err := regexp.Compile(m.Value.Raw); err != nil {
			c.fault = err
		}
	case grammar.MatchIn, grammar.MatchContains, grammar.MatchNotIn, grammar.MatchNotContains:
		fits = k != listIndex
		// In a map, these ask for a key. It is right to say that an unmapped one is not there.
		if name := m.Selector.Path[0] + "." + m.Value.Raw; (k == textMap || k == listMap) && c.attributes[name] == 0 && want != m.Operator.NotPresentDisposition() {
			c.unmapped = name
			return false
		}
	}
	if !fits {
		c.fault = fmt.Errorf("the operator %q does not fit %.64q: compare a text with == or matches, and search a list or a map with in", m.Operator, m.Selector)
	}
	return true
}

func (c *selectorCheck) collectionCanBe(want bool, e *grammar.CollectionExpression, bound attributes) bool {
	emptyMatches := want == (e.Op == grammar.CollectionOpAll)
	var single, index, element kind
	switch c.kindOf(e.Selector, bound, emptyMatches) {
	case 0:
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
	maps.Copy(inner, bound)
	for _, b := range []struct {
		name string
		kind kind
	}{{e.NameBinding.Default, single}, {e.NameBinding.Index, index}, {e.NameBinding.Value, element}} {
		if b.name != "" {
			inner[b.name] = b.kind
		}
	}
	return c.canBe(want, e.Inner, inner) || emptyMatches
}

// kindOf returns what a name stands for, or 0 if no identity has it. Such a name is harmless if it is a claim
// without a mapping, and its absence does not help the selector to match. Otherwise it is a fault.
func (c *selectorCheck) kindOf(s grammar.Selector, bound attributes, absenceMatches bool) kind {
	name, scope := strings.Join(s.Path, "."), c.attributes
	if len(s.Path) > 0 && bound[s.Path[0]] != 0 {
		scope = bound
	}
	if len(s.Path) <= 2 && scope[name] != 0 {
		return scope[name]
	}
	c.unmapped = name
	if absenceMatches || len(s.Path) != 2 || scope[s.Path[0]] != textMap && scope[s.Path[0]] != listMap {
		c.fault = c.attributes.unknown(name)
	}
	return 0
}
