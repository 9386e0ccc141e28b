package filter

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-bexpr"
	"github.com/hashicorp/go-bexpr/grammar"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// Parsing is expensive, so it is limited in two stages. A short expression is first parsed with few steps (cheapSteps), which is
// enough for most. A long or costly expression is parsed with the full number of steps. Each stage has its own semaphore, so that
// cheap expressions do not wait for costly ones.

// Limits of a filter expression. They are needed because the cost of an expression can be
// much higher than its length suggests: the parser backtracks.
const (
	MaxLength = 32 << 10 // bytes; enough to name some 700 nodes by their IDs
	// maxFilterSteps limits the steps of the parser. It is enough for a list of comparisons of MaxLength. Each level of parentheses takes
	// up to four times as many steps.
	maxFilterSteps = 1_600_000
	// supportedLevels is how many levels of parentheses maxFilterSteps is enough for. Some expressions with more levels work too.
	supportedLevels = 6
	// tooDeepWait is how long an expression with more levels waits for the parser, before it is refused like those that need too many
	// steps. It is well below the default of rpc_client_timeout, so that the caller gets the reason.
	tooDeepWait = 10 * time.Second
)

var errTooComplex = limit.Filter.Errorf("%w: the expression is too complex; use at most six levels of parentheses, or five with \"not\"",
	wire.ErrOverLimit)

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
		return limit.Filter.Errorf(`%w: the expression has %d bytes, at most %d are allowed; "matches" with a regular expression may be shorter`,
			wire.ErrOverLimit, len(expr), MaxLength)
	}
	if err := parselimit.Filter(expr); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrOverLimit, err)
	}
	return nil
}

// Parse returns the library's evaluator for an expression. It is for claims, which have no type to check the selectors against.
// Unlike in a filter, "matches" is false for a missing key, so a missing claim gives no rights.
func Parse(expr string) (*bexpr.Evaluator, error) {
	eval, _, err := ParseTree(expr)
	return eval, err
}

// ParseTree is like Parse, and also returns the syntax tree.
func ParseTree(expr string) (eval *bexpr.Evaluator, tree grammar.Expression, err error) {
	eval, err = parseAndBuild(expr, func(parsed grammar.Expression) (*bexpr.Evaluator, error) {
		tree = parsed
		return bexpr.CreateEvaluator(quotePaths(expr), bexpr.WithMaxExpressions(maxFilterSteps))
	})
	return eval, tree, err
}

// parseAndBuild returns what build makes of the syntax tree of an expression. Every expression is parsed here, so the limits hold
// for all.
func parseAndBuild[T any](expr string, build func(grammar.Expression) (T, error)) (T, error) {
	var none T
	if err := Check(expr); err != nil {
		return none, err
	}
	tree, release, err := parseThrottled(quotePaths(expr))
	defer release()
	if err != nil {
		return none, err
	}
	if err := parselimit.Regexps(appendRegexps(nil, tree)...); err != nil {
		return none, fmt.Errorf("%w: %w", wire.ErrOverLimit, err)
	}
	return build(tree)
}

// costlySlots has a slot for each costly expression that is being parsed. Parsing such an expression takes megabytes and up to a second,
// and a caller may send hundreds at once.
var costlySlots = newSlots()

// cheapSteps is how many steps the parser may take without a slot in costlySlots. It is enough for three levels of parentheses.
const cheapSteps = 100_000

// cheapSlots is the semaphore for the first attempt, which is limited to cheapSteps. An attempt takes only milliseconds. But with
// hundreds at once, the goroutines of Raft would wait for a processor until the leader is lost.
var cheapSlots = newSlots()

// parseThrottled returns the syntax tree of an expression. Unless the expression is cheap, it takes a slot in costlySlots, and returns
// with the slot still taken: the caller builds an evaluator next, which can cost as much again. After that the caller must call
// release. It must also do so after an error.
func parseThrottled(text string) (tree grammar.Expression, release func(), err error) {
	levels, _ := parselimit.FilterLevels(text) // Check has reported the error
	if isShort := len(text) <= maxRecentLength; isShort {
		if !cheapSlots.acquire(levels) {
			return nil, func() {}, errTooComplex
		}
		tree, err := parseWithin(text, cheapSteps)
		cheapSlots.release()
		if err == nil && !slices.ContainsFunc(appendRegexps(nil, tree), parselimit.SlowRegexp) {
			return tree, func() {}, nil
		}
	}
	if !costlySlots.acquire(levels) {
		return nil, func() {}, errTooComplex
	}
	tree, err = parseWithin(text, maxFilterSteps)
	return tree, costlySlots.release, err
}

// parseWithin returns the syntax tree of an expression, or errTooComplex if the parser needs more than the given number of steps.
func parseWithin(text string, steps uint64) (grammar.Expression, error) {
	ast, err := grammar.Parse("", []byte(text), grammar.MaxExpressions(steps))
	if err != nil && strings.HasSuffix(err.Error(), "max number of expressions parsed") { // the library does not export this error
		return nil, errTooComplex
	}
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
