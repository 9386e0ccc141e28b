package textfile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"io"
)

const jsonSpace = " \t\r\n"

// JSONMistake returns the first mistake in a JSON text, or nil. The library finds the place. The advice follows from what the grammar
// expects there, and from what the text has instead. Like json.Valid, JSONMistake accepts duplicate keys and invalid UTF-8.
func JSONMistake(text []byte) *Mistake {
	offset, found := syntaxErrorOffset(text)
	if !found {
		return nil
	}
	prefix := readJSONPrefix(text[:offset])
	before := bytes.TrimRight(text[:offset], jsonSpace) // the text up to the mistake, without white space at its end
	var c byte                                          // the byte at the mistake, or 0 at the end of the text
	if offset < len(text) {
		c = text[offset]
	}
	followsSpace := len(before) < offset
	opens, closes := c == '{' || c == '[', c == '}' || c == ']'
	atLineEnd := c == '\n' || c == '\r' || c == 0
	endsValue := closes || c == ','
	colonInList := c == ':' && len(prefix.open) > 0 && text[prefix.open[len(prefix.open)-1]] == '['
	// These characters show that the innermost open bracket should have been closed before them.
	missesBracket := closes || c == 0 || colonInList

	var problem string
	switch expected := prefix.expects; {
	case expected == jsonValue && opens: // the grammar permits a bracket here, so the library's limit has refused it
		problem = "objects and lists are nested too deeply"
	case expected == restOfString && c == '\\':
		offset, problem = offset+1, badEscape
	case expected == restOfString && atLineEnd:
		problem = openString
	case expected == restOfString:
		problem = `a string has a control character: write \t for a tab`
	case len(before) == 0 && c == 0:
		problem = "the text is empty"
	case expected == endOfText && closes:
		problem = "this bracket closes nothing"
	case expected == endOfText:
		problem = "there is text after the end of the document: is a closing bracket too many, or the first { missing?"
	case closes && bytes.HasSuffix(before, []byte(",")):
		offset, problem = len(before)-1, extraComma
	case endsValue && bytes.HasSuffix(before, []byte(":")):
		problem = missingValue
	case len(prefix.open) > 0 && offset == len(text):
		return unclosed(text, prefix.open[len(prefix.open)-1])
	case expected == jsonColon:
		problem = "a key needs a colon and a value after it"
	case expected == restOfWord:
		problem = bareValue
	case len(prefix.open) > 0 && missesBracket:
		return unclosed(text, prefix.open[len(prefix.open)-1])
	case c == '\'' || c == '`':
		problem = singleQuotes
	case c == ';':
		problem = semicolon
	case c == ',':
		problem = extraComma
	case c == '{' && bytes.HasSuffix(text[:offset], []byte("{")):
		problem = template
	case expected == jsonKey:
		problem = "a key in double quotes is missing here"
	case expected == jsonValue:
		problem = bareValue
	// In the remaining cases, c follows a complete value.
	case followsSpace || c == '"' || opens: // [1 2]
		problem = missingComma
	case bytes.HasSuffix(before, []byte(`"`)): // "say "hello""
		problem = innerQuote
	default: // 10s
		problem = bareValue
	}
	return mistakeAt(text, offset, problem)
}

// newSyntaxDecoder returns a decoder that checks only the grammar of text.
func newSyntaxDecoder(text []byte) *jsontext.Decoder {
	return jsontext.NewDecoder(bytes.NewReader(text), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// syntaxErrorOffset returns where text stops being one JSON document. That is len(text) if the document is incomplete.
func syntaxErrorOffset(text []byte) (offset int, found bool) {
	dec := newSyntaxDecoder(text)
	_, err := dec.ReadValue()
	if err == nil {
		rest := bytes.TrimLeft(text[dec.InputOffset():], jsonSpace)
		return len(text) - len(rest), len(rest) > 0
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok && !errors.Is(err, io.ErrUnexpectedEOF) {
		return int(syntax.ByteOffset), true
	}
	return len(text), true
}

// expectation is what the grammar of JSON requires next.
type expectation int

const (
	jsonValue expectation = iota
	jsonKey
	jsonColon
	commaOrBracket
	restOfString
	restOfWord // of a number, true, false or null
	endOfText
)

// jsonPrefix describes the end of a text that is the beginning of a valid JSON document.
type jsonPrefix struct {
	open    []int // offsets of the brackets that are open
	expects expectation
}

func readJSONPrefix(text []byte) (p jsonPrefix) {
	dec := newSyntaxDecoder(text)
	for tok, err := dec.ReadToken(); err == nil; tok, err = dec.ReadToken() {
		switch tok.Kind() {
		case jsontext.KindBeginObject, jsontext.KindBeginArray:
			p.open = append(p.open, int(dec.InputOffset())-1)
		case jsontext.KindEndObject, jsontext.KindEndArray:
			p.open = p.open[:len(p.open)-1]
		}
	}
	// After the last complete token, there may be a comma or a colon, and then the beginning of another token.
	rest := bytes.TrimLeft(text[dec.InputOffset():], jsonSpace)
	begun := bytes.TrimLeft(rest, ",:"+jsonSpace)
	hasSeparator := len(begun) < len(rest)
	container, items := dec.StackIndex(dec.StackDepth()) // keys and values count as one item each
	inObject := container == jsontext.KindBeginObject
	followsKey := inObject && items%2 == 1
	switch {
	case bytes.HasPrefix(begun, []byte(`"`)):
		p.expects = restOfString
	case len(begun) > 0:
		p.expects = restOfWord
	case len(p.open) == 0 && items > 0:
		p.expects = endOfText
	case followsKey && !hasSeparator:
		p.expects = jsonColon
	case items > 0 && !hasSeparator:
		p.expects = commaOrBracket
	case inObject && !followsKey:
		p.expects = jsonKey
	default:
		p.expects = jsonValue
	}
	return p
}
