package textfile

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/tidwall/jsonc"
)

var (
	// jsonStart matches the beginning of a JSON object or list. No HCL document begins like that.
	jsonStart = regexp.MustCompile(`\A(?:\s|` + commentForm + `)*[{\[]`)
	// comments matches strings too, so that text inside a string is not mistaken for a comment.
	comments = regexp.MustCompile(stringForm + `|` + commentForm)
)

// plainJSON replaces the comments and trailing commas of a JSON text with spaces. Line numbers do not change. It returns
// HCL unchanged.
func plainJSON(text []byte) []byte {
	if json.Valid(text) || !jsonStart.Match(text) {
		return text
	}
	return jsonc.ToJSON(comments.ReplaceAllFunc(text, func(m []byte) []byte {
		if m[0] == '#' { // jsonc knows only // and /* */
			return append([]byte("//"), m...)
		}
		return m
	}))
}

// Unmarshal is like json.Unmarshal, for a document that people write. It refuses a duplicate key in an object. Errors begin
// with name, and never quote a value of the document, because values may be secret.
func Unmarshal(name string, b []byte, v any) error {
	return Parse(name, b, func(text []byte) error {
		if m := JSONMistake(text); m != nil {
			return m.In(name, "JSON")
		}
		if err := checkUniqueKeys(name, text); err != nil {
			return err
		}
		err := json.Unmarshal(text, v)
		switch wrongType, isWrongType := errors.AsType[*json.UnmarshalTypeError](err); {
		case isWrongType:
			subject := "the document"
			if wrongType.Field != "" {
				subject = fmt.Sprintf("key %.128q", wrongType.Field)
			}
			kind, _, _ := strings.Cut(wrongType.Value, " ") // Value may be "number 5": drop the value
			return fmt.Errorf("%s:%d: %s has a value of the wrong type (%s)", name, lineAt(text, int(wrongType.Offset)-1), subject, kind)
		case err != nil:
			return fmt.Errorf("%s: a value cannot be read", name)
		}
		return nil
	})
}

// checkUniqueKeys returns an error for the first key that an object has twice. text must be valid JSON.
func checkUniqueKeys(name string, text []byte) error {
	_, err := jsontext.NewDecoder(bytes.NewReader(text), jsontext.AllowInvalidUTF8(true)).ReadValue()
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok && errors.Is(err, jsontext.ErrDuplicateName) {
		return fmt.Errorf("%s:%d: key %.128q is written twice in one object: remove one",
			name, lineAt(text, int(syntax.ByteOffset)), syntax.JSONPointer.LastToken())
	}
	return nil
}

// IsJSON reports whether a text that may be HCL or JSON is meant as JSON. No HCL document begins with a brace.
func IsJSON(text []byte) bool { return bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) }
