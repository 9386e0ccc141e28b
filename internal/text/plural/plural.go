// Package plural makes the words of a message agree with a number.
package plural

import (
	"fmt"
	"strings"
)

type integer interface {
	~int | ~int64 | ~uint32 | ~uint64
}

// Count returns a number with its noun, such as "1 rule" or "2 log entries". noun is the singular.
func Count[N integer](n N, noun string) string {
	return fmt.Sprintf("%d %s", n, Pick(n, noun, Of(noun)))
}

// Pick returns singular if n is 1, and otherwise plural.
func Pick[N integer](n N, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// Of returns the plural of a regular noun.
func Of(noun string) string {
	if stem, ok := strings.CutSuffix(noun, "y"); ok && strings.TrimRight(stem, "aeou") == stem { // "entry", but not "key"
		return stem + "ies"
	}
	if strings.HasSuffix(noun, "s") {
		return noun + "es"
	}
	return noun + "s"
}

// List returns the names as "a, b and c".
func List(names []string) string {
	if n := len(names); n > 1 {
		return strings.Join(names[:n-1], ", ") + " and " + names[n-1]
	}
	return strings.Join(names, "")
}

// MaxListed is how many entries ShortList names.
const MaxListed = 20

// ShortList returns a list of any length for an error or a log line, as "a, b, c" or as "a, b, c and 2 others".
func ShortList(list []string) string {
	if len(list) > MaxListed {
		return strings.Join(list[:MaxListed], ", ") + " and " + Count(len(list)-MaxListed, "other")
	}
	return strings.Join(list, ", ")
}
