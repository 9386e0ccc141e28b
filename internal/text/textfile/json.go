package textfile

import (
	"bytes"
	"encoding/json"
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
		if key, offset := repeatedKey(text); offset > 0 {
			return fmt.Errorf("%s:%d: key %.128q is written twice in one object: remove one", name, lineAt(text, offset), key)
		}
		var wrongType *json.UnmarshalTypeError
		switch err := json.Unmarshal(text, v); {
		case errors.As(err, &wrongType):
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

// repeatedKey returns the first duplicate key in a valid JSON text, and the offset of the key's end. The offset is 0 if
// there is no duplicate.
func repeatedKey(text []byte) (key string, offset int) {
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	var objects []map[string]bool // the keys of each open object
	for {
		tok, err := dec.Token()
		if err != nil {
			return "", 0
		}
		end := int(dec.InputOffset())
		switch key, isString := tok.(string); {
		case tok == json.Delim('{'):
			objects = append(objects, map[string]bool{})
		case tok == json.Delim('}'):
			objects = objects[:len(objects)-1]
		case !isString || !bytes.HasPrefix(bytes.TrimSpace(text[end:]), []byte(":")): // the token is no key
		case objects[len(objects)-1][key]:
			return key, end
		default:
			objects[len(objects)-1][key] = true
		}
	}
}

// IsJSON reports whether a text that may be HCL or JSON is meant as JSON. No HCL document begins with a brace.
func IsJSON(text []byte) bool { return bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) }
