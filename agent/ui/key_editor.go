package ui

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file has the editor of a key's value: its line numbers, invisible characters, and the warning about invalid JSON.

// jsonSpace is the white space that JSON permits between tokens.
const jsonSpace = " \t\r\n"

// isText reports whether a value can be edited in a form. A form preserves all characters but NUL, and no mixed line endings.
func isText(b []byte) bool {
	pairs, cr, lf := bytes.Count(b, []byte("\r\n")), bytes.Count(b, []byte("\r")), bytes.Count(b, []byte("\n"))
	onlyLF := cr == 0
	onlyCRLF := pairs == cr && pairs == lf
	return utf8.Valid(b) && (onlyLF || onlyCRLF) && bytes.IndexByte(b, 0) < 0
}

// editorLine is a line of a value, without its line ending.
type editorLine struct {
	Before    string // the whole line, unless Broken is true
	Broken    bool   // the line has a JSON error
	At, After string // the marked character and the rest of the line; both are "" if something is missing at the end
}

// Larger values are edited without line numbers, which would make the page slow.
const (
	numberedLines = 10_000
	numberedBytes = 512 << 10
)

// Lines returns the lines to be numbered, or nil if the value is too large. The page puts an invisible copy of each line behind the
// text area. The copy wraps like the line, so the numbers stay in place without JavaScript.
func (k *keyValue) Lines() []editorLine {
	if len(k.Text) > numberedBytes || strings.Count(k.Text, "\n") >= numberedLines {
		return nil
	}
	lines := convert(strings.Split(k.Text, "\n"), func(line string) editorLine { return editorLine{Before: strings.TrimSuffix(line, "\r")} })
	if k.Invalid != nil {
		lines[k.Invalid.Line-1] = k.Invalid.editorLine
	}
	return lines
}

// place is a character in a text, with its line.
type place struct {
	editorLine
	Line, Column int // both count from 1, and Column counts characters
}

// placeAt returns the place at a byte offset.
func placeAt(text string, offset int) place {
	before := text[strings.LastIndexByte(text[:offset], '\n')+1 : offset]
	rest, _, _ := strings.Cut(text[offset:], "\n")
	rest = strings.TrimSuffix(rest, "\r")
	_, size := utf8.DecodeRuneInString(rest)
	return place{editorLine: editorLine{Before: before, Broken: true, At: rest[:size], After: rest[size:]},
		Line: strings.Count(text[:offset], "\n") + 1, Column: utf8.RuneCountInString(before) + 1}
}

// CodePoint returns the number of the marked character, such as U+200D.
func (l editorLine) CodePoint() string {
	r, _ := utf8.DecodeRuneInString(l.At)
	return fmt.Sprintf("%U", r)
}

// isInvisible reports whether the editor shows a character as nothing, or as an ordinary space although it is none.
func isInvisible(r rune) bool {
	if r < utf8.RuneSelf {
		return unicode.IsControl(r) && !strings.ContainsRune(jsonSpace, r)
	}
	return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Z, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector)
}

// listedInvisibles is how many invisible characters the page points to.
const listedInvisibles = 10

// invisibles are the invisible characters of a value.
type invisibles struct {
	Count int
	First []place
}

// Invisible returns nil if the value has no invisible characters.
func (k *keyValue) Invisible() *invisibles {
	found := &invisibles{}
	for offset, r := range k.Text {
		if isInvisible(r) {
			if found.Count++; found.Count <= listedInvisibles {
				found.First = append(found.First, placeAt(k.Text, offset))
			}
		}
	}
	if found.Count == 0 {
		return nil
	}
	return found
}

// jsonError is the first place at which a text is not valid JSON.
type jsonError struct {
	place
	Reason string
}

// findJSONError returns nil if text is valid JSON.
func findJSONError(text string) *jsonError {
	err := json.Unmarshal([]byte(text), new(jsontext.Value), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	syntax, ok := errors.AsType[*jsontext.SyntacticError](err)
	if !ok {
		return nil
	}
	offset, reason := int(syntax.ByteOffset), syntax.Err.Error()
	if errors.Is(err, io.ErrUnexpectedEOF) {
		offset, reason = len(strings.TrimRight(text, jsonSpace)), "the value ends too early"
		if offset == 0 {
			reason = "the value is empty"
		}
	}
	return &jsonError{placeAt(text, offset), reason}
}

// Excerpt returns the text around the place.
func (p place) Excerpt() editorLine {
	const context = 40 // bytes on each side
	line := p.editorLine
	line.Before = strings.TrimLeft(line.Before, jsonSpace)
	if cut := len(line.Before) - context; cut > 0 {
		line.Before = "…" + strings.ToValidUTF8(line.Before[cut:], "")
	}
	if len(line.After) > context {
		line.After = strings.ToValidUTF8(line.After[:context], "") + "…"
	}
	return line
}

// checkJSON returns a formError if a submitted value should be JSON, but is not. A value should be JSON if its key ends in .json, or
// if it replaces JSON.
func checkJSON(v *visit, value *keyValue) error {
	invalid := findJSONError(value.Text)
	if invalid == nil {
		return nil
	}
	why := "the key's name ends in .json"
	if !strings.HasSuffix(strings.ToLower(value.Key), ".json") {
		why = "the stored value is"
		switch replaces, err := replacesJSON(v, value); {
		case err != nil:
			return formError{err, keyPage(value)}
		case !replaces:
			return nil
		}
	}
	value.Invalid = invalid
	text := fmt.Sprintf("Nothing was saved. Your value is not valid JSON, although %s. Fix it, or save it anyway.", why)
	return formError{failure{http.StatusUnprocessableEntity, text}, keyPage(value)}
}

// replacesJSON reports whether saving a value would overwrite a JSON object, array or string. Values such as 8 and true do not count,
// because they are usually meant as plain text. The result is false if the write is going to fail with an error of its own.
func replacesJSON(v *visit, value *keyValue) (bool, error) {
	if value.Index == 0 {
		return false, nil
	}
	var stored []kvEntry
	err := v.get(keyPath+value.Key, nil, &stored)
	if denied(err) || statusOf(err) == http.StatusNotFound {
		return false, nil
	}
	if err != nil || len(stored) == 0 || stored[0].ModifyIndex != value.Index {
		return false, err
	}
	text := strings.TrimLeft(string(stored[0].Value), jsonSpace)
	return strings.IndexAny(text, `{["`) == 0 && findJSONError(text) == nil, nil
}
