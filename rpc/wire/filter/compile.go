package filter

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/hashicorp/go-bexpr/grammar"
)

// predicate is a compiled expression, or a part of one. It reports whether the evaluator's current element matches. Evaluators may
// share a predicate.
type predicate func(*evaluator) bool

// compiled is a whole expression.
type compiled struct {
	test   predicate
	fields []string // the fields of the element at which its selectors begin
}

// root says at which value a selector starts.
type root int

const (
	rootElement root = iota
	rootKey          // k in: any Meta as k, v { ... }. For a list, it is the index
	rootValue        // v in the same expression
	rootCount
)

// scope says what the names in an expression stand for.
type scope struct {
	types     [rootCount]reflect.Type
	variables map[string]root // of the surrounding "any" or "all" expression; nil if there is none
	result    *compiled       // collects the fields
}

// compile compiles an expression. It returns an error if the expression does not fit the type of the elements.
func compile(u typedText) (_ *compiled, err error) {
	s := scope{result: new(compiled)}
	s.types[rootElement] = u.element
	s.result.test, err = parseAndBuild(u.text, s.compile)
	return s.result, err
}

func (s scope) compile(e grammar.Expression) (predicate, error) {
	switch e := e.(type) {
	case *grammar.UnaryExpression:
		operand, err := s.compile(e.Operand)
		return func(f *evaluator) bool { return !operand(f) }, err
	case *grammar.BinaryExpression:
		left, err := s.compile(e.Left)
		if err != nil {
			return nil, err
		}
		right, err := s.compile(e.Right)
		if e.Operator == grammar.BinaryOpAnd {
			return func(f *evaluator) bool { return left(f) && right(f) }, err
		}
		return func(f *evaluator) bool { return left(f) || right(f) }, err
	case *grammar.MatchExpression:
		return s.compileSelection(selection{
			selector:     e.Selector,
			ifKeyMissing: holdsForMissingKey(e.Operator),
			compileEnd:   func(t reflect.Type) (valueTest, error) { return compileMatch(e, t) },
		})
	case *grammar.CollectionExpression:
		return s.compileSelection(selection{
			selector:     e.Selector,
			ifKeyMissing: e.Op == grammar.CollectionOpAll,
			compileEnd:   func(t reflect.Type) (valueTest, error) { return s.compileCollection(e, t) },
		})
	}
	return nil, fmt.Errorf("unknown kind of expression %T", e)
}

// compileSelection starts a selector at the variable that its first part names, or else at the element.
func (s scope) compileSelection(sel selection) (predicate, error) {
	start, path := rootElement, sel.selector.Path
	if variable, ok := s.variables[path[0]]; ok {
		start, path = variable, path[1:]
	} else {
		s.result.fields = append(s.result.fields, path[0])
	}
	test, err := sel.follow(s.types[start], path)
	return func(f *evaluator) bool { return test(f, f.roots[start]) }, err
}

// compileCollection compiles an "any" or "all" expression over a list or map of the type t.
func (s scope) compileCollection(e *grammar.CollectionExpression, t reflect.Type) (valueTest, error) {
	inside, err := s.declare(e, deref(t))
	if err != nil {
		return nil, err
	}
	inner, err := inside.compile(e.Inner)
	decisive := e.Op == grammar.CollectionOpAny // one entry with this result decides
	return func(f *evaluator, v reflect.Value) bool {
		for key, value := range indirect(v).Seq2() {
			f.roots[rootKey], f.roots[rootValue] = key, value
			if !f.hasTime() || inner(f) == decisive {
				return decisive
			}
		}
		return !decisive
	}, err
}

// declare returns the scope between the braces of an "any" or "all" expression over the type t.
func (s scope) declare(e *grammar.CollectionExpression, t reflect.Type) (scope, error) {
	if s.variables != nil { // their costs would multiply
		return s, errors.New("any and all cannot be used inside each other")
	}
	names := e.NameBinding
	if names.Index != "" && names.Index == names.Value {
		return s, fmt.Errorf("%.64q cannot name both the key and the value", names.Index)
	}
	s.variables = map[string]root{names.Index: rootKey, names.Value: rootValue}
	// An expression such as "any Tags as t" has only one name. That name is the element of a list, or the key of a map.
	switch t.Kind() {
	case reflect.Slice:
		s.types[rootKey], s.variables[names.Default] = reflect.TypeFor[int](), rootValue
	case reflect.Map:
		s.types[rootKey], s.variables[names.Default] = t.Key(), rootKey
	default:
		return s, fmt.Errorf("%s has no elements", e.Selector)
	}
	s.types[rootValue] = t.Elem()
	delete(s.variables, "") // the names that the expression leaves out
	return s, nil
}
