package textfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"unicode/utf8"
)

// JSONMistake returns the first mistake in a JSON text, or nil.
func JSONMistake(text []byte) *Mistake {
	var syntax *json.SyntaxError
	if !errors.As(json.Unmarshal(text, new(json.RawMessage)), &syntax) {
		return nil
	}
	errorContains := func(words string) bool { return strings.Contains(syntax.Error(), words) }
	_, width := utf8.DecodeLastRune(text[:syntax.Offset]) // Offset is the end of the wrong character
	offset := int(syntax.Offset) - width
	if errorContains("unexpected end") {
		offset = len(text)
	}
	open, inString := openBrackets(text[:offset])
	before := bytes.TrimRight(text[:offset], " \t\r\n") // the text up to the mistake, without white space at its end
	var c byte                                          // the byte at the mistake, or 0 at the end of the text
	if offset < len(text) {
		c = text[offset]
	}
	followsSpace := len(before) < offset
	closes := c == '}' || c == ']'
	atLineEnd := c == '\n' || c == '\r' || c == 0
	endsValue := closes || c == ','
	colonInList := c == ':' && len(open) > 0 && text[open[len(open)-1]] == '['
	// These characters show that the innermost open bracket should have been closed before them.
	missesBracket := closes || c == 0 || colonInList
	var problem string
	switch {
	case errorContains("max depth"):
		problem = "objects and lists are nested too deeply"
	case errorContains("escape"):
		problem = badEscape
	case inString && atLineEnd:
		problem = openString
	case inString:
		problem = `a string has a control character: write \t for a tab`
	case len(before) == 0 && c == 0:
		problem = "the text is empty"
	case errorContains("after top-level") && closes:
		problem = "this bracket closes nothing"
	case errorContains("after top-level"):
		problem = "there is text after the end of the document: is a closing bracket too many, or the first { missing?"
	case closes && bytes.HasSuffix(before, []byte(",")):
		offset, problem = len(before)-1, extraComma
	case endsValue && bytes.HasSuffix(before, []byte(":")):
		problem = missingValue
	case errorContains("after object key") && !errorContains("pair"): // "after object key:value pair" is another error
		problem = "a key needs a colon and a value after it"
	case errorContains("in literal") || errorContains("numeric literal"): // a word that begins like true, false, null or a number
		problem = bareValue
	case len(open) > 0 && missesBracket:
		return unclosed(text, open[len(open)-1])
	case c == '\'' || c == '`':
		problem = singleQuotes
	case c == ';':
		problem = semicolon
	case c == ',':
		problem = extraComma
	case c == '{' && bytes.HasSuffix(text[:offset], []byte("{")):
		problem = template
	case errorContains("beginning of object key"):
		problem = "a key in double quotes is missing here"
	case errorContains("beginning of value"):
		problem = bareValue
		// In the remaining cases, c follows a complete value.
	case followsSpace || c == '"' || c == '{' || c == '[': // [1 2]
		problem = missingComma
	case bytes.HasSuffix(before, []byte(`"`)): // "say "hello""
		problem = innerQuote
	default: // 10s
		problem = bareValue
	}
	return mistakeAt(text, offset, problem)
}

// openBrackets scans a valid prefix of a JSON text. It returns the offsets of the brackets that are still open at the end,
// and whether the prefix ends inside a string.
func openBrackets(text []byte) (open []int, inString bool) {
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			inString = !inString
		case inString && c == '\\':
			i++
		case inString:
		case c == '{' || c == '[':
			open = append(open, i)
		case c == '}' || c == ']':
			open = open[:len(open)-1]
		}
	}
	return open, inString
}
