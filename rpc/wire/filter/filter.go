// Package filter applies Consul's filter expressions (?filter=...) to lists and maps.
// Any client can send an expression, so its length, its nesting and the time it takes are
// limited.
//
// go-bexpr parses an expression, and this package compiles it for the type of the elements. The library's own evaluator differs
// from Consul: it cannot select through a list, and finds an invalid selector only if an element reaches it.
package filter

import (
	"fmt"
	"reflect"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// maxFilterTime limits the time for all elements of one answer. A regular expression of 8
// KiB could take minutes on the outputs of some thousand checks.
const maxFilterTime = 5 * time.Second

var errFilterTime = limit.Filter.Errorf("filter: %w: the expression takes longer than %s; use fewer regular expressions",
	wire.ErrOverLimit, maxFilterTime)

// List returns a new list with the elements that match the expression. Without an
// expression it returns l. If the expression does not fit the type T, it returns l and
// wire.ErrBadFilter, even if l is empty.
func List[T any](expr string, l []T) ([]T, error) {
	if expr == "" {
		return l, nil
	}
	f, err := newEvaluator(expr, reflect.TypeFor[T]())
	if err != nil {
		return l, err
	}
	out := []T{}
	for _, v := range l {
		ok, err := f.matches(v)
		if err != nil {
			return nil, err
		}
		if ok {
			out = append(out, v)
		}
	}
	return out, nil
}

// Validate returns the error of List for an answer without elements.
func Validate[T any](expr string) error {
	_, err := List[T](expr, nil)
	return err
}

// Map returns a new map with the entries of m whose values match the expression. Without an
// expression it returns m. Its errors are those of List.
func Map[T any](expr string, m map[string]T) (map[string]T, error) {
	if expr == "" {
		return m, nil
	}
	f, err := newEvaluator(expr, reflect.TypeFor[T]())
	if err != nil {
		return nil, err
	}
	out := map[string]T{}
	for k, v := range m {
		ok, err := f.matches(v)
		if err != nil {
			return nil, err
		}
		if ok {
			out[k] = v
		}
	}
	return out, nil
}

// Matcher returns a function that reports whether an element matches the expression. Use the function for one answer only,
// in one goroutine. It fails once maxFilterTime has passed. The errors are those of List.
func Matcher[T any](expr string) (func(T) (bool, error), error) {
	matches, _, err := MatcherWithFields[T](expr)
	return matches, err
}

// MatcherWithFields is like Matcher. It also returns the names of the fields of T on which the result depends, in a list that the
// caller must not change.
func MatcherWithFields[T any](expr string) (matches func(T) (bool, error), fields []string, err error) {
	if expr == "" {
		return func(T) (bool, error) { return true, nil }, nil, nil
	}
	f, err := newEvaluator(expr, reflect.TypeFor[T]())
	if err != nil {
		return nil, nil, err
	}
	return func(v T) (bool, error) { return f.matches(v) }, f.fields, nil
}

// evaluator applies an expression to the elements of one answer.
type evaluator struct {
	*compiled
	deadline time.Time // for all elements together
	timedOut bool

	// The values at which selectors start: the element of the answer, and the current entry of an "any" or "all" expression.
	roots [rootCount]reflect.Value
}

func newEvaluator(expr string, t reflect.Type) (*evaluator, error) {
	c, err := compileCached(typedText{expr, t})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", wire.ErrBadFilter, err)
	}
	return &evaluator{compiled: c, deadline: time.Now().Add(maxFilterTime)}, nil
}

// matches reports whether the element v matches the expression.
func (f *evaluator) matches(v any) (bool, error) {
	f.roots[rootElement] = reflect.ValueOf(v)
	ok := f.hasTime() && f.test(f)
	if f.timedOut {
		return false, errFilterTime
	}
	return ok, nil
}

// hasTime reports whether the deadline is still ahead. Once it has returned false, the results of predicates mean nothing.
func (f *evaluator) hasTime() bool {
	f.timedOut = time.Until(f.deadline) < 0
	return !f.timedOut
}
