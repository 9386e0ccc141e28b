// Package filter applies Consul's filter expressions (?filter=...) to lists and maps.
// Any client can send an expression, so its length, its nesting and the time it takes are
// limited.
package filter

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-bexpr"
	"github.com/hashicorp/go-bexpr/grammar"
	"github.com/mitchellh/pointerstructure"

	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// Parsing is expensive, so it is limited in two stages. A short expression is first parsed with few steps (cheapSteps), which is
// enough for most. A long or costly expression is parsed with the full number of steps. Each stage has its own semaphore, so that
// cheap expressions do not wait for costly ones.

// Limits of a filter expression. They are needed because the cost of an expression can be
// much higher than its length suggests: the parser backtracks, and collection expressions
// inside each other multiply.
const (
	MaxLength      = 32 << 10 // bytes; enough to name some 700 nodes by their IDs
	maxFilterSteps = 500_000  // steps of the parser; enough for six levels of parentheses in any arrangement
	stepsPerByte   = 32       // further steps for each byte of the expression, so that a long list of comparisons can be read
	filterDepth    = 1        // maximum nesting of collection expressions (any, all)
)

// maxSteps returns how many steps the parser may take for an expression.
func maxSteps(expr string) uint64 {
	return maxFilterSteps + stepsPerByte*uint64(min(len(expr), MaxLength))
}

// maxFilterTime limits the time for all elements of one answer. A regular expression of 8
// KiB could take minutes on the outputs of some thousand checks.
const maxFilterTime = 5 * time.Second

var errFilterTime = fmt.Errorf("filter: the expression takes longer than %s; use fewer regular expressions", maxFilterTime)

// filterError returns the error for an invalid expression, with Consul's text.
func filterError(err error) error {
	return fmt.Errorf("%w: %w", wire.ErrBadFilter, err)
}

// stringLiteral matches a string in an expression, in backquotes or in double quotes.
var stringLiteral = regexp.MustCompile("`[^`]*`|\"[^\"]*\"")

// quotePaths puts every string that begins with a slash in backquotes. In double quotes,
// the library reads it as a JSON pointer and drops the slash: Meta.path == "/metrics"
// would match "metrics" and not "/metrics".
func quotePaths(expr string) string {
	return stringLiteral.ReplaceAllStringFunc(expr, func(s string) string {
		if !strings.HasPrefix(s, `"/`) || strings.ContainsAny(s, "`\\") {
			return s
		}
		return "`" + s[1:len(s)-1] + "`"
	})
}

// Check returns an error if an expression is too long or nested too deeply. It is cheap, and does not parse the expression.
func Check(expr string) error {
	if len(expr) > MaxLength {
		return fmt.Errorf(`%w: the expression has %d bytes, at most %d are allowed; "matches" with a regular expression may be shorter`,
			wire.ErrOverLimit, len(expr), MaxLength)
	}
	if err := parselimit.Filter(expr); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrOverLimit, err)
	}
	return nil
}

// Parse parses an expression for callers that apply it to single values.
func Parse(expr string) (*bexpr.Evaluator, error) {
	eval, _, err := ParseTree(expr)
	return eval, err
}

// ParseTree is like Parse, and also returns the syntax tree. Every expression is parsed here, so the limits hold for all.
func ParseTree(expr string) (*bexpr.Evaluator, grammar.Expression, error) {
	if err := Check(expr); err != nil {
		return nil, nil, err
	}
	text := quotePaths(expr)
	tree, release, err := parseThrottled(text)
	defer release()
	if err != nil {
		return nil, nil, err
	}
	if err := parselimit.Regexps(appendRegexps(nil, tree)...); err != nil {
		return nil, nil, fmt.Errorf("%w: %w", wire.ErrOverLimit, err)
	}
	eval, err := bexpr.CreateEvaluator(text, bexpr.WithMaxExpressions(maxSteps(expr)))
	return eval, tree, err
}

// costlySlots is a semaphore, with a slot for each costly expression that is being parsed. Parsing such an expression takes megabytes and
// up to a second, and a caller may send hundreds at once. Half of the processors stay free for other work.
var costlySlots = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))

// cheapSteps is how many steps the parser may take without a slot in costlySlots. It is enough for three levels of parentheses.
const cheapSteps = 100_000

// cheapSlots is the semaphore for the first attempt, which is limited to cheapSteps. An attempt takes only milliseconds. But with
// hundreds at once, the goroutines of Raft would wait for a processor until the leader is lost.
var cheapSlots = make(chan struct{}, cap(costlySlots))

// parseThrottled returns the syntax tree of an expression. Unless the expression is cheap, it takes a slot in costlySlots, and returns
// with the slot still taken: the caller builds an evaluator next, for which the library parses the expression again. After that the
// caller must call release. It must also do so after an error.
func parseThrottled(text string) (tree grammar.Expression, release func(), err error) {
	if isShort := len(text) <= maxRecentLength; isShort {
		cheapSlots <- struct{}{}
		tree, err := parseWithin(text, cheapSteps)
		<-cheapSlots
		if err == nil && !slices.ContainsFunc(appendRegexps(nil, tree), parselimit.SlowRegexp) {
			return tree, func() {}, nil
		}
	}
	costlySlots <- struct{}{}
	tree, err = parseWithin(text, maxSteps(text))
	return tree, func() { <-costlySlots }, err
}

// parseWithin returns the syntax tree of an expression, or an error if the parser needs more than the given number of steps.
func parseWithin(text string, steps uint64) (grammar.Expression, error) {
	ast, err := grammar.Parse("", []byte(text), grammar.MaxExpressions(steps))
	if err != nil {
		return nil, err
	}
	tree, ok := ast.(grammar.Expression)
	if !ok {
		return nil, errors.New("not an expression")
	}
	return tree, nil
}

// appendRegexps appends the regular expressions in e to list.
func appendRegexps(list []string, e grammar.Expression) []string {
	switch e := e.(type) {
	case *grammar.UnaryExpression:
		return appendRegexps(list, e.Operand)
	case *grammar.BinaryExpression:
		return appendRegexps(appendRegexps(list, e.Left), e.Right)
	case *grammar.CollectionExpression:
		return appendRegexps(list, e.Inner)
	case *grammar.MatchExpression:
		isRegexp := e.Operator == grammar.MatchMatches || e.Operator == grammar.MatchNotMatches
		if isRegexp && e.Value != nil {
			return append(list, e.Value.Raw)
		}
	}
	return list
}

// List returns a new list with the elements that match the expression. Without an
// expression it returns l. If the expression does not fit the type T, it returns an
// error, even if l is empty.
func List[T any](expr string, l []T) ([]T, error) {
	if expr == "" {
		return l, nil
	}
	f, err := newEvaluator(expr, reflect.TypeFor[T]())
	if err != nil {
		return nil, err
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
// because it fails once maxFilterTime has passed. The errors are those of List.
func Matcher[T any](expr string) (func(T) (bool, error), error) {
	if expr == "" {
		return func(T) (bool, error) { return true, nil }, nil
	}
	f, err := newEvaluator(expr, reflect.TypeFor[T]())
	if err != nil {
		return nil, err
	}
	return func(v T) (bool, error) { return f.matches(v) }, nil
}

// evaluator applies an expression to the elements of one answer.
type evaluator struct {
	*expression
	deadline time.Time // for evaluating elements
}

func newEvaluator(expr string, t reflect.Type) (*evaluator, error) {
	e, err := parseCached(typedText{expr, t})
	if err != nil {
		return nil, filterError(err)
	}
	return &evaluator{e, time.Now().Add(maxFilterTime)}, nil
}

// parse parses an expression, and checks that it fits the elements.
func parse(u typedText) (*expression, error) {
	eval, tree, err := ParseTree(u.text)
	if err != nil {
		return nil, err
	}
	if err := checkFilter(tree, filterScope{element: u.element}); err != nil {
		return nil, err
	}
	// The second evaluator is built only when an element lacks a map entry (see evaluator.matches).
	withMissingAsEmpty := sync.OnceValues(func() (*bexpr.Evaluator, error) {
		_, release, _ := parseThrottled(eval.Expression()) // called only to take a slot in costlySlots, if needed; the expression is valid
		defer release()
		return bexpr.CreateEvaluator(eval.Expression(), bexpr.WithMaxExpressions(maxSteps(u.text)), bexpr.WithUnknownValue(""))
	})
	return &expression{eval, withMissingAsEmpty}, nil
}

// matches reports whether the element v matches the expression. A missing map entry counts as an empty value.
func (f *evaluator) matches(v any) (bool, error) {
	if time.Now().After(f.deadline) {
		return false, errFilterTime
	}
	ok, err := f.eval.Evaluate(v)
	if errors.Is(err, pointerstructure.ErrNotFound) {
		lenient, parseErr := f.withMissingAsEmpty()
		if parseErr != nil {
			return false, filterError(parseErr)
		}
		ok, err = lenient.Evaluate(v)
	}
	if errors.Is(err, pointerstructure.ErrInvalidKind) || errors.Is(err, pointerstructure.ErrOutOfRange) {
		return false, nil // a nil pointer, or an index beyond the end of a list
	}
	if err != nil {
		return false, fmt.Errorf("filter: %w", err)
	}
	return ok, nil
}

// filterScope has the types of the names in an expression.
type filterScope struct {
	element reflect.Type
	bound   map[string]reflect.Type // names that a surrounding collection expression defines
	depth   int
}

// checkFilter checks an expression without an element: whether the type has the fields,
// and whether the values have the right types.
func checkFilter(e grammar.Expression, s filterScope) error {
	switch e := e.(type) {
	case *grammar.UnaryExpression:
		return checkFilter(e.Operand, s)
	case *grammar.BinaryExpression:
		if err := checkFilter(e.Left, s); err != nil {
			return err
		}
		return checkFilter(e.Right, s)
	case *grammar.MatchExpression:
		t, err := s.resolve(e.Selector)
		if err != nil {
			return err
		}
		return checkMatch(e, t)
	case *grammar.CollectionExpression:
		return checkCollection(e, s)
	}
	return fmt.Errorf("unknown kind of expression %T", e)
}

func checkCollection(e *grammar.CollectionExpression, s filterScope) error {
	if s.depth == filterDepth {
		return errors.New("any and all cannot be used inside each other")
	}
	t, err := s.resolve(e.Selector)
	if err != nil {
		return err
	}
	key, value := reflect.TypeFor[int](), reflect.Type(nil)
	switch t.Kind() {
	case reflect.Map:
		key, value = t.Key(), t.Elem()
	case reflect.Slice, reflect.Array:
		value = t.Elem()
	default:
		return fmt.Errorf("%s has no elements", e.Selector)
	}
	// An expression such as "any Tags as t" defines only one name. That name is the element of a list, or the key of a map.
	single := value
	if t.Kind() == reflect.Map {
		single = key
	}
	bound := map[string]reflect.Type{}
	for name, t := range map[string]reflect.Type{e.NameBinding.Default: single, e.NameBinding.Index: key, e.NameBinding.Value: value} {
		if name != "" {
			bound[name] = t
		}
	}
	return checkFilter(e.Inner, filterScope{element: s.element, bound: bound, depth: s.depth + 1})
}

func deref(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

// resolve returns the type of the value that a selector refers to.
func (s filterScope) resolve(sel grammar.Selector) (reflect.Type, error) {
	t, path := s.element, sel.Path
	if len(path) > 0 && s.bound[path[0]] != nil {
		t, path = s.bound[path[0]], path[1:]
	}
	for _, part := range path {
		t = deref(t)
		switch t.Kind() {
		case reflect.Struct:
			f, ok := t.FieldByName(part)
			isPromoted := len(f.Index) != 1 // the field belongs to an embedded struct
			if !ok || isPromoted {
				return nil, fmt.Errorf("Selector %q is not valid", sel)
			}
			t = f.Type
		case reflect.Map, reflect.Slice, reflect.Array:
			t = t.Elem()
		default:
			return nil, fmt.Errorf("Selector %q is not valid", sel)
		}
	}
	return deref(t), nil
}

// checkMatch returns an error if an operator or its value does not fit the type t.
func checkMatch(e *grammar.MatchExpression, t reflect.Type) error {
	errWrongType := fmt.Errorf("Invalid match operator %q for selector %q", e.Operator, e.Selector)
	switch e.Operator {
	case grammar.MatchEqual, grammar.MatchNotEqual:
		return checkValue(e, t, errWrongType)
	case grammar.MatchIn, grammar.MatchNotIn, grammar.MatchContains, grammar.MatchNotContains:
		switch t.Kind() {
		case reflect.String:
			return nil
		case reflect.Map:
			return checkValue(e, t.Key(), errWrongType)
		case reflect.Slice, reflect.Array:
			return checkValue(e, deref(t.Elem()), errWrongType)
		}
	case grammar.MatchIsEmpty, grammar.MatchIsNotEmpty:
		if slices.Contains([]reflect.Kind{reflect.String, reflect.Map, reflect.Slice, reflect.Array}, t.Kind()) {
			return nil
		}
	case grammar.MatchIsNil, grammar.MatchIsNotNil:
		if slices.Contains([]reflect.Kind{reflect.Struct, reflect.Map, reflect.Slice}, t.Kind()) {
			return nil
		}
	case grammar.MatchMatches, grammar.MatchNotMatches:
		if t.Kind() == reflect.String && e.Value != nil {
			_, err := regexp.Compile(e.Value.Raw)
			return err
		}
	}
	return errWrongType
}

// checkValue returns an error if the value in e cannot be converted to the type t. It returns errWrongType if values of that type
// cannot be compared.
func checkValue(e *grammar.MatchExpression, t reflect.Type, errWrongType error) (err error) {
	if e.Value == nil {
		return errWrongType
	}
	switch t.Kind() {
	case reflect.String:
	case reflect.Bool:
		_, err = bexpr.CoerceBool(e.Value.Raw)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		_, err = bexpr.CoerceInt64(e.Value.Raw)
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		_, err = bexpr.CoerceUint64(e.Value.Raw)
	case reflect.Float32, reflect.Float64:
		_, err = bexpr.CoerceFloat64(e.Value.Raw)
	default:
		return errWrongType
	}
	if err != nil {
		return fmt.Errorf("value %.64q for selector %q: %w", e.Value.Raw, e.Selector, err)
	}
	return nil
}
