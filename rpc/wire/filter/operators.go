package filter

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"

	"github.com/hashicorp/go-bexpr/grammar"
)

// comparison is an operator with its operand, compiled for one type of value.
type comparison func(reflect.Value) bool

// operators says how to compile each operator. The function returns errWrongType if the operator does not fit the type.
var operators = map[grammar.MatchOperator]struct {
	compile func(t reflect.Type, operand string) (comparison, error)
	negated bool
}{
	grammar.MatchEqual:       {equals, false},
	grammar.MatchNotEqual:    {equals, true},
	grammar.MatchIn:          {contains, false},
	grammar.MatchNotIn:       {contains, true},
	grammar.MatchContains:    {contains, false},
	grammar.MatchNotContains: {contains, true},
	grammar.MatchMatches:     {matchesRegexp, false},
	grammar.MatchNotMatches:  {matchesRegexp, true},
	grammar.MatchIsEmpty:     {isEmpty, false},
	grammar.MatchIsNotEmpty:  {isEmpty, true},
	grammar.MatchIsNil:       {isNil, false},
	grammar.MatchIsNotNil:    {isNil, true},
}

var errWrongType = errors.New("the operator does not fit the type")

// holdsForMissingKey returns the result of an operator for a key that a map lacks. In Consul, both "matches" and "not matches" are
// true then.
func holdsForMissingKey(op grammar.MatchOperator) bool {
	return op == grammar.MatchMatches || op.NotPresentDisposition()
}

// compileMatch compiles a comparison for values of the type t. Its errors have Consul's texts.
func compileMatch(e *grammar.MatchExpression, t reflect.Type) (valueTest, error) {
	op, ok := operators[e.Operator]
	if !ok {
		return nil, fmt.Errorf("unknown operator %q", e.Operator)
	}
	operand := ""
	if e.Value != nil {
		operand = e.Value.Raw
	}
	compare, err := op.compile(deref(t), operand)
	switch {
	case errors.Is(err, errWrongType):
		name := strings.Replace(e.Operator.String(), "Contains", "In", 1) // Consul has one name for both
		return nil, fmt.Errorf("Invalid match operator %q for selector %q", name, e.Selector)
	case errors.Is(err, strconv.ErrSyntax), errors.Is(err, strconv.ErrRange):
		return nil, fmt.Errorf("Failed to coerce value %.64q for selector %q: %w", operand, e.Selector, err)
	}
	return func(_ *evaluator, v reflect.Value) bool { return compare(v) != op.negated }, err
}

func equals(t reflect.Type, operand string) (comparison, error) {
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.String:
		return equalTo(operand, reflect.Value.String), nil
	case t.Kind() == reflect.Bool:
		want, err := strconv.ParseBool(operand)
		return equalTo(want, reflect.Value.Bool), err
	case zero.CanInt():
		want, err := strconv.ParseInt(operand, 0, 64)
		return equalTo(want, reflect.Value.Int), err
	case zero.CanUint():
		want, err := strconv.ParseUint(operand, 0, 64)
		return equalTo(want, reflect.Value.Uint), err
	case zero.CanFloat():
		want, err := strconv.ParseFloat(operand, t.Bits())
		return equalTo(want, reflect.Value.Float), err
	}
	return nil, errWrongType
}

func equalTo[T comparable](want T, read func(reflect.Value) T) comparison {
	return func(v reflect.Value) bool { return read(indirect(v)) == want }
}

// contains looks for a part of a text, a key of a map, or an element of a list.
func contains(t reflect.Type, operand string) (comparison, error) {
	switch {
	case t.Kind() == reflect.String:
		return func(v reflect.Value) bool { return strings.Contains(indirect(v).String(), operand) }, nil
	case hasTextKeys(t):
		key := reflect.ValueOf(operand)
		return func(v reflect.Value) bool { return indirect(v).MapIndex(key).IsValid() }, nil
	case t.Kind() == reflect.Slice:
		isOperand, err := equals(deref(t.Elem()), operand)
		return func(v reflect.Value) bool {
			list := indirect(v)
			for i := range list.Len() {
				if isOperand(list.Index(i)) {
					return true
				}
			}
			return false
		}, err
	}
	return nil, errWrongType
}

func matchesRegexp(t reflect.Type, operand string) (comparison, error) {
	if t.Kind() != reflect.String {
		return nil, errWrongType
	}
	re, err := regexp.Compile(operand)
	if err != nil {
		return nil, fmt.Errorf("Failed to compile regular expression %.64q: %w", operand, err)
	}
	return func(v reflect.Value) bool { return re.MatchString(indirect(v).String()) }, nil
}

func isEmpty(t reflect.Type, _ string) (comparison, error) {
	switch t.Kind() {
	case reflect.String, reflect.Map, reflect.Slice:
		return func(v reflect.Value) bool { return indirect(v).Len() == 0 }, nil
	}
	return nil, errWrongType
}

func isNil(t reflect.Type, _ string) (comparison, error) {
	switch t.Kind() {
	case reflect.Struct, reflect.Map, reflect.Slice:
		return func(v reflect.Value) bool { return v.Kind() != reflect.Struct && v.IsNil() }, nil
	}
	return nil, errWrongType
}
