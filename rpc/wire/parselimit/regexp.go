package parselimit

import (
	"regexp"
	"regexp/syntax"
	"strings"
	"unicode/utf8"

	"lictor/internal/limit"
)

// Limits for all regular expressions of one request together. Package regexp has limits of its own, but they permit
// programs of 128 MB, for which 21 KiB of "a{1000}" are enough. A step is one instruction of such a program.
const (
	// maxWideClasses limits the classes that are costly to parse: \p{Name} has kilobytes of ranges, and a range beyond ASCII
	// is folded character by character if case is ignored.
	maxWideClasses = 64
	// maxRepeated limits the size of the compiled expressions, beyond one step for each of their bytes. It counts the characters
	// that {} repeats, and each of them takes stepsPerRepeat.
	maxRepeated    = 8 << 10
	stepsPerRepeat = 2
	// rangesPerStep is how many ranges of a class take as much memory as one step. Package regexp may copy them for each repetition.
	rangesPerStep = 8
)

var (
	errWideClasses = limit.Regexps.Errorf("regular expressions have more than %d classes of Unicode characters", maxWideClasses)
	errSteps       = limit.Regexps.Errorf("regular expressions repeat more than %d characters: use smaller numbers in {}", maxRepeated)
	ignoresCase    = regexp.MustCompile(`\(\?[msU]*i`)
	// charClass matches a class at the start of a text, also one without an end. "]" does not end the class if it is the first
	// character, is escaped, or ends a name such as [:alpha:].
	charClass = regexp.MustCompile(`(?s)^\[\^?\]?(?:\[:\^?[a-z]+:\]|\\.|[^\]])*\]?`)
)

// Regexps returns an error if regular expressions are nested too deeply, or if they are too costly to compile together.
func Regexps(exprs ...string) error {
	wideCount, stepsLeft := 0, stepsPerRepeat*maxRepeated
	for _, expr := range exprs {
		if err := regexpDepth(expr); err != nil {
			return err
		}
		wideCount += wideClasses(expr)
		if wideCount > maxWideClasses {
			return errWideClasses
		}
		stepsLeft += len(expr)
	}
	for _, expr := range exprs {
		tree, err := syntax.Parse(expr, syntax.Perl) // syntax.Parse does not expand repetitions
		if err != nil {
			continue // regexp.Compile stops at the same error
		}
		stepsLeft -= steps(tree, stepsLeft+1) // counting can stop at one step over the budget
		if stepsLeft < 0 {
			return errSteps
		}
	}
	return nil
}

// regexpDepth returns an error if the groups of an expression are nested too deeply.
func regexpDepth(expr string) error {
	var groups depth
	for i := 0; i < len(expr); i++ {
		switch c := expr[i]; {
		case strings.HasPrefix(expr[i:], `\Q`): // the text up to \E is literal
			_, rest, _ := strings.Cut(expr[i+2:], `\E`)
			i = len(expr) - len(rest) - 1
		case c == '\\':
			i++
		case c == '[':
			i += len(charClass.FindString(expr[i:])) - 1
		case c == ')':
			groups.close()
		case c == '(':
			if !groups.open() {
				return tooDeep("the groups of a regular expression")
			}
		}
	}
	return nil
}

// SlowRegexp reports whether an expression may take long to parse although it is short and within the limits.
func SlowRegexp(expr string) bool { return wideClasses(expr) > 0 }

// wideClasses counts the character classes that maxWideClasses limits. It does not parse the expression, so it may count too many.
func wideClasses(expr string) int {
	n := strings.Count(expr, `\p`) + strings.Count(expr, `\P`)
	if !ignoresCase.MatchString(expr) {
		return n
	}
	for i := range len(expr) - 1 {
		endsBeyondASCII := expr[i+1] >= utf8.RuneSelf || strings.HasPrefix(expr[i+1:], `\x{`)
		if expr[i] == '-' && endsBeyondASCII {
			n++
		}
	}
	return n
}

// steps estimates the size of a compiled expression, in instructions. It returns limit if the size is larger than that.
func steps(re *syntax.Regexp, limit int) int {
	n := 0
	for _, sub := range re.Sub {
		n = min(n+steps(sub, limit), limit)
	}
	switch re.Op {
	case syntax.OpConcat:
	case syntax.OpLiteral:
		n = len(re.Rune)
	case syntax.OpCharClass:
		ranges := len(re.Rune) / 2 // Rune has the first and the last character of each range
		n = 1 + ranges/rangesPerStep
	case syntax.OpRepeat:
		n = (n + 1) * max(re.Min, re.Max, 1)
	default:
		n += 1 + len(re.Sub)
	}
	return min(n, limit)
}
