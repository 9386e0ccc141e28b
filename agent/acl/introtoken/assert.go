package introtoken

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"

	"lictor/agent/acl/issuer"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
	"lictor/tlsutil"
)

// An assertion is an entry of claim_assertions: a filter expression that must be true for the claims of a token, such as
// value.node_name == "${node}". This file checks the assertions when the configuration is read, and evaluates them for a
// token.

// variablePattern matches a variable in an assertion.
var variablePattern = regexp.MustCompile(`\$\{([^}]*)\}`)

var errNoFilter = errors.New(`it is not a filter expression, such as value.node_name == "${node}"; write "${node}" with quotes`)

// sampleNode stands for the name of a node while an assertion is checked.
const sampleNode = "lictor-sample-node"

// BindsNode reports whether an assertion compares something with the name of the node.
func (c Config) BindsNode() bool {
	return slices.ContainsFunc(c.Assertions, func(a string) bool { return a != withNode(a, sampleNode) })
}

// withNode replaces ${node}. tlsutil.FitsInURI must accept the node name, because other names could change the meaning of the
// expression.
func withNode(assertion, node string) string {
	return variablePattern.ReplaceAllStringFunc(assertion, func(v string) string {
		if strings.TrimSpace(v[2:len(v)-1]) != "node" {
			return v
		}
		return node
	})
}

// checkAssertions returns an error if an assertion is malformed, or would not protect what it
// seems to protect.
func (c Config) checkAssertions() error {
	var errs []error
	for _, a := range c.Assertions {
		if err := c.checkAssertion(a); err != nil {
			errs = append(errs, fmt.Errorf("claim_assertions: %.200q: %w", a, err))
		}
	}
	return errors.Join(errs...)
}

func (c Config) checkAssertion(assertion string) error {
	text := withNode(assertion, sampleNode)
	// ${node} is replaced, so any variable that is left is a mistake.
	if match := variablePattern.FindStringSubmatch(text); match != nil {
		variable, name := match[0], strings.TrimSpace(match[1])
		if name == "segment" || name == "partition" {
			return fmt.Errorf("there are no segments and partitions to compare with; remove %s", variable)
		}
		return fmt.Errorf("%s is unknown: there is only ${node}", variable)
	}
	_, tree, err := filter.ParseTree(text)
	if errors.Is(err, wire.ErrOverLimit) {
		return err
	}
	if err != nil {
		return errNoFilter
	}
	return c.checkExpression(tree, nil)
}

// checkExpression checks a part of an expression: each selector must name a claim, and ${node} must be compared as a whole.
// declaredVars has the variables that the enclosing "any" and "all" expressions declare.
func (c Config) checkExpression(part any, declaredVars []string) error {
	switch p := part.(type) {
	case *grammar.UnaryExpression:
		return c.checkExpression(p.Operand, declaredVars)
	case *grammar.BinaryExpression:
		return errors.Join(c.checkExpression(p.Left, declaredVars), c.checkExpression(p.Right, declaredVars))
	case *grammar.CollectionExpression:
		b := p.NameBinding
		inner := append(slices.Clone(declaredVars), b.Default, b.Index, b.Value)
		return errors.Join(c.checkSelector(p.Selector, declaredVars), c.checkExpression(p.Inner, inner))
	case *grammar.MatchExpression:
		comparesNodeName := p.Value != nil && strings.Contains(p.Value.Raw, sampleNode)
		if err := c.checkSelector(p.Selector, declaredVars); err != nil || !comparesNodeName {
			return err
		}
		switch p.Operator {
		case grammar.MatchEqual, grammar.MatchNotEqual:
			return nil
		case grammar.MatchIn, grammar.MatchNotIn, grammar.MatchContains, grammar.MatchNotContains:
			// On a list, these operators compare whole elements. On a text, they would search for a substring.
			if len(p.Selector.Path) == 2 && p.Selector.Path[0] == "list" {
				return nil
			}
		}
		return errors.New("this would also accept a part of the name: compare ${node} with ==, or with the elements of a list")
	}
	return errNoFilter
}

// checkSelector returns an error if a selector names no claim. An expression with != would always be true for such a selector.
func (c Config) checkSelector(s grammar.Selector, declaredVars []string) error {
	if len(s.Path) > 0 && slices.Contains(declaredVars, s.Path[0]) {
		return nil
	}
	if len(s.Path) == 1 {
		if kind := s.Path[0]; kind == "value" || kind == "list" {
			return nil // the map, as in: "name" in value
		}
	}
	if len(s.Path) == 2 {
		kind, name := s.Path[0], s.Path[1]
		isValue := kind == "value" && slices.Contains(slices.Collect(maps.Values(c.Claims)), name)
		isList := kind == "list" && slices.Contains(slices.Collect(maps.Values(c.ListClaims)), name)
		if isValue || isList {
			return nil
		}
	}
	return fmt.Errorf("%s is not known: write value.NAME with a name from claim_mappings, "+
		"or list.NAME with one from list_claim_mappings", s)
}

// assert returns an error if an assertion is not true for the claims of a token.
func (c Config) assert(claims map[string]any, node string) error {
	if len(c.Assertions) == 0 {
		return nil
	}
	if !tlsutil.FitsInURI(node) {
		return errors.New("the node has a name that cannot be compared with the token")
	}
	attributes, err := issuer.Attributes(claims, c.Claims, c.ListClaims)
	if err != nil {
		return err
	}
	for i, a := range c.Assertions {
		f, err := filter.Parse(withNode(a, node))
		ok := false
		if err == nil {
			ok, err = f.Evaluate(attributes)
		}
		if err != nil || !ok {
			return fmt.Errorf("assertion %d in claim_assertions is not true for a node with this name", i+1)
		}
	}
	return nil
}
