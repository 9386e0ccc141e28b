package ui

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"unicode/utf8"
)

// This file has the editor of a key's value: its line numbers, and the warning about invalid JSON.

// jsonSpace is the white space that JSON permits between tokens.
const jsonSpace = " \t\r\n"

// editorLine is a line of a value, without its line ending.
type editorLine struct {
	Before    string // the whole line, unless Broken is true
	Broken    bool   // the line has a JSON error
	At, After string // the wrong character and the rest of the line; both are "" if something is missing at the end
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

// jsonError is the first place at which a text is not valid JSON.
type jsonError struct {
	editorLine
	Line, Column int // both count from 1, and Column counts characters
	Reason       string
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
	before := text[strings.LastIndexByte(text[:offset], '\n')+1 : offset]
	rest, _, _ := strings.Cut(text[offset:], "\n")
	rest = strings.TrimSuffix(rest, "\r")
	_, size := utf8.DecodeRuneInString(rest)
	return &jsonError{editorLine: editorLine{Before: before, Broken: true, At: rest[:size], After: rest[size:]},
		Line: strings.Count(text[:offset], "\n") + 1, Column: utf8.RuneCountInString(before) + 1, Reason: reason}
}

// Excerpt returns the text around the error.
func (e *jsonError) Excerpt() editorLine {
	const context = 40 // bytes on each side
	line := e.editorLine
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
