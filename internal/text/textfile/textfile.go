// Package textfile reads text as people save it: in the encodings of their editors, with comments in
// JSON, and with the characters that word processors and web pages put in the place of plain ones.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	encoding "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrEmpty is the error for a text that has only white space.
var ErrEmpty = errors.New("the file is empty")

// Strings and comments have the same form in JSON files and in HCL.
const (
	stringForm  = `"(?:[^"\\\n]|\\.)*"`
	commentForm = `(?://|#)[^\n]*(?:\n|\z)|/\*(?:[^*]|\*+[^*/])*\*+/`
)

// Decode returns the content of a file in UTF-8. A byte order mark at the start of b selects the encoding. If lines end
// with CR alone, Decode converts them to LF: otherwise the first comment would extend to the end of the file.
func Decode(b []byte) []byte {
	text, _, err := transform.Bytes(encoding.BOMOverride(transform.Nop), b)
	if err != nil {
		return b
	}
	if !bytes.Contains(text, []byte("\n")) {
		text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	}
	return text
}

// Parse calls parse with the text in b, which is HCL or JSON. It first converts the text to UTF-8, and removes the comments
// from JSON. If parse fails because of wrong characters, such as typographic quotes, the error of Parse names them.
// Otherwise Parse returns the error of parse.
//
// Comments may also be in Windows-1252. If anything else in b is not in UTF-8, Parse returns an error, even if parse
// succeeds. For an empty text it returns ErrEmpty, and does not call parse. Errors begin with name.
func Parse(name string, b []byte, parse func(text []byte) error) error {
	text := decodeComments(Decode(b))
	if len(bytes.TrimSpace(text)) == 0 {
		return fmt.Errorf("%s: %w", name, ErrEmpty)
	}
	err := parse(plainJSON(text))
	parseFailed := err != nil
	if charErr := wrongCharacter(name, text, parseFailed); charErr != nil {
		return charErr
	}
	return err
}

// spanForm matches strings, comments, the first line of a heredoc, and every other character that is not
// printable ASCII.
var spanForm = regexp.MustCompile(stringForm + `|` + commentForm + `|<<-?(\w+)\r?\n|[^\t\r\n\x20-\x7e]`)

// spans yields the start and end offsets of each string, comment and heredoc in a text, and of each other character that is
// not printable ASCII.
func spans(text []byte) iter.Seq2[int, int] {
	return func(yield func(begin, end int) bool) {
		for offset := 0; ; {
			m := spanForm.FindSubmatchIndex(text[offset:])
			if m == nil {
				return
			}
			begin, end := offset+m[0], offset+m[1]
			if isHeredoc := m[2] >= 0; isHeredoc { // m[2] and m[3] are the bounds of its marker
				end = heredocEnd(text, end, text[offset+m[2]:offset+m[3]])
			}
			if !yield(begin, end) {
				return
			}
			offset = end
		}
	}
}

// heredocEnd returns the end of a heredoc whose text begins at offset: after the line that has only the marker.
func heredocEnd(text []byte, offset int, marker []byte) int {
	for line := range bytes.Lines(text[offset:]) {
		offset += len(line)
		if bytes.Equal(bytes.TrimSpace(line), marker) {
			break
		}
	}
	return offset
}

// decodeComments converts each comment that is not valid UTF-8 from Windows-1252 to UTF-8. The rest of the text is unchanged.
func decodeComments(text []byte) []byte {
	if utf8.Valid(text) {
		return text
	}
	var out []byte
	copied := 0
	for begin, end := range spans(text) {
		isComment := text[begin] == '#' || text[begin] == '/'
		if isComment && !utf8.Valid(text[begin:end]) {
			out = append(append(out, text[copied:begin]...), fromWindows1252(text[begin:end])...)
			copied = end
		}
	}
	return append(out, text[copied:]...)
}

// fromWindows1252 returns text in UTF-8. Windows-1252 has a character for every byte.
func fromWindows1252(text []byte) []byte {
	out, _ := charmap.Windows1252.NewDecoder().Bytes(text)
	return out
}

// wrongCharacter returns an error that says what is wrong with the characters of a text, or nil. It looks for typographic characters
// and other usual causes only if parseFailed is true. Invalid UTF-8 is always an error.
func wrongCharacter(name string, text []byte, parseFailed bool) error {
	valid := utf8.Valid(text)
	if parseFailed {
		if bytes.HasPrefix(bytes.TrimSpace(text), []byte("```")) {
			return fmt.Errorf("%s: the file begins with ```: remove the lines of the web page or chat around it", name)
		}
		if i := bytes.IndexByte(text, 0); i == 0 || i == 1 {
			return fmt.Errorf("%s: not UTF-8, looks like UTF-16 without a byte order mark: save it as UTF-8", name)
		}
		readable := text
		if !valid {
			readable = fromWindows1252(text)
		}
		// Look at the first character of each span. Strings, comments and heredocs begin with ASCII, so their content is not
		// reported.
		for offset := range spans(readable) {
			r, _ := utf8.DecodeRune(readable[offset:])
			if fix := plainFor(r); fix != "" {
				lineBeforeChar := readable[1+bytes.LastIndexByte(readable[:offset], '\n') : offset]
				return fmt.Errorf("%s:%d: column %d has the character %q (%U): %s",
					name, lineAt(readable, offset), 1+utf8.RuneCount(lineBeforeChar), r, r, fix)
			}
		}
	}
	if valid {
		return nil
	}
	bad := 0 // the offset of the first byte that is not UTF-8
	for r, size := utf8.DecodeRune(text); r != utf8.RuneError || size != 1; r, size = utf8.DecodeRune(text[bad:]) {
		bad += size
	}
	return fmt.Errorf("%s: not UTF-8, looks like Windows-1252 (byte 0x%X in line %d): save it as UTF-8", name, text[bad], lineAt(text, bad))
}

// plainFor says what to type in place of a typographic or control character. It returns "" for other characters.
func plainFor(r rune) string {
	switch {
	case unicode.IsControl(r):
		return "remove it"
	case r < utf8.RuneSelf:
		return ""
	case unicode.In(r, unicode.Pi, unicode.Pf, unicode.Ps): // quotation marks
		return `type "`
	case unicode.Is(unicode.Pd, r):
		return "type -"
	case unicode.Is(unicode.Zs, r):
		return "type a space"
	case unicode.Is(unicode.Cf, r): // invisible
		return "remove it"
	case '\uff01' <= r && r <= '\uff5e': // the wide forms of ASCII
		return "type " + string(r-'\uff01'+'!')
	}
	return ""
}

// lineAt returns the number of the line that contains text[offset].
func lineAt(text []byte, offset int) int {
	return 1 + bytes.Count(text[:min(max(offset, 0), len(text))], []byte("\n"))
}
