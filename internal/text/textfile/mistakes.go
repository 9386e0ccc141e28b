package textfile

import (
	"bytes"
	"fmt"
	"unicode/utf8"
)

// Mistake is a syntax error. The errors of the parser libraries name lexical tokens, and quote the text, which may be
// secret. A Mistake says what to change, and quotes nothing.
type Mistake struct {
	Line, Column int
	What         string
	Key          string // in HCL, the key that lacks a value; must not appear in messages
}

// In returns the mistake as an error that begins with name, the name of the file. format is "HCL" or "JSON".
func (m *Mistake) In(name, format string) error {
	return fmt.Errorf("%s:%d: not valid %s: %s (column %d)", name, m.Line, format, m.What, m.Column)
}

// LacksValue reports whether a key has nothing after its = or its colon.
func (m *Mistake) LacksValue() bool { return m.What == missingValue }

func mistakeAt(text []byte, offset int, problem string) *Mistake {
	offset = min(max(offset, 0), len(text))
	line := text[1+bytes.LastIndexByte(text[:offset], '\n') : offset]
	return &Mistake{Line: lineAt(text, offset), Column: 1 + utf8.RuneCount(line), What: problem}
}

// What people get wrong in both formats.
const (
	openString   = "a string has no closing quote in its line"
	badEscape    = `a backslash in a string begins no valid escape: write \\ for a backslash`
	singleQuotes = "strings need double quotes, not single ones"
	innerQuote   = `a quote in a string needs a backslash before it: write \"`
	bareValue    = "a value needs double quotes, unless it is a number, true or false"
	missingValue = "a key has no value"
	missingComma = "a comma is missing before this element"
	extraComma   = "there is a comma too many"
	semicolon    = "a semicolon separates nothing: write a comma"
	template     = "{{ looks like a template that was not filled in; an address template needs double quotes"
)

// unclosed returns the mistake of a bracket that is never closed.
func unclosed(text []byte, offset int) *Mistake {
	if text[offset] == '[' {
		return mistakeAt(text, offset, "this [ has no closing bracket ]")
	}
	return mistakeAt(text, offset, "this { has no closing brace }")
}
