// Package parselimit refuses texts that would cost a parser much more than their length suggests.
//
// The parsers for JSON, HCL, filters and regular expressions are recursive, or backtrack. A few kilobytes of opening
// brackets take megabytes of stack. So every text that a caller can send goes through the function for its language before
// its parser sees it. These functions do not recurse, and do not validate: they leave other mistakes to the parser.
package parselimit

import (
	"fmt"

	"lictor/internal/limit"
)

// MaxDepth is how many levels any text may have inside each other.
const MaxDepth = 32

// ErrTooDeep means that a text has more than MaxDepth levels. The errors of this package put a subject before it.
var ErrTooDeep = limit.Nesting.Errorf("nested more than %d levels deep", MaxDepth)

// depth counts the levels that are open at a place in a text.
type depth int

// open begins a level. It reports whether the text is still within the limit.
func (d *depth) open() bool {
	*d++
	return *d <= MaxDepth
}

// close ends a level. A bracket that closes nothing must not make room for more levels.
func (d *depth) close() { *d = max(0, *d-1) }

func tooDeep(subject string) error { return fmt.Errorf("%s are %w", subject, ErrTooDeep) }

// JSON returns an error if the objects and lists of a JSON text are nested too deeply.
func JSON[Text string | []byte](text Text) error {
	var levels depth
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '"':
			for i++; i < len(text) && text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
		case '{', '[':
			if !levels.open() {
				return tooDeep("objects and lists")
			}
		case '}', ']':
			levels.close()
		}
	}
	return nil
}
