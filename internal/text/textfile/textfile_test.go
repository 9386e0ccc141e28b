package textfile_test

import (
	"errors"
	"strings"
	"testing"

	"lictor/internal/text/textfile"

	encoding "golang.org/x/text/encoding/unicode"
)

// utf16 returns a text as editors on Windows save it, with a byte order mark.
func utf16(t *testing.T, text string, order encoding.Endianness) string {
	t.Helper()
	out, err := encoding.UTF16(order, encoding.UseBOM).NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func TestUnmarshal(t *testing.T) {
	const plain = "{\n  \"owner\": \"Zoë “1” // #1 /*,}\"\n}\n"
	for name, text := range map[string]string{
		"plain": plain, "UTF-8 with a mark": "\ufeff" + plain, "old Mac": "# one\r" + strings.ReplaceAll(plain, "\n", "\r"), "DOS": strings.ReplaceAll(plain, "\n", "\r\n"),
		"little endian": utf16(t, plain, encoding.LittleEndian), "big endian": utf16(t, plain, encoding.BigEndian),
		"comments":       "// \"one\n# two\n/* three\n\" */" + strings.ReplaceAll(plain, "\n}\n", ", # four: {\"\n } // five"),
		"an odd comment": "# “one”\u00a0\n" + plain,
	} {
		var got struct{ Owner string }
		if err := textfile.Unmarshal(name, []byte(text), &got); err != nil || got.Owner != "Zoë “1” // #1 /*,}" {
			t.Errorf("%s: %q %v", name, got.Owner, err)
		}
	}
}

func TestUnmarshalErrors(t *testing.T) {
	for text, want := range map[string]string{
		"":                            "f: the file is empty",
		"\ufeff \n":                   "f: the file is empty",
		"{\"a\":\n1":                  "f:1: not valid JSON: this { has no closing brace } (column 1)",
		"// one\n{\"a\": \"hush\n\"}": "f:2: not valid JSON: a string has no closing quote in its line (column 12)",
		"{\"b\": \"\",, # two\n}":     "f:1: not valid JSON: there is a comma too many (column 9)",
		"{ # one\n\"a\": hush}":       "f:2: not valid JSON: a value needs double quotes, unless it is a number, true or false (column 6)",
		"{\"b\": \"b\", \"c\": {\"b\": 1},\n\"b\": \"\"}": `f:2: key "b" is written twice in one object: remove one`,
		"{\n\"a\": \"hush\"}":                             `f:2: key "a" has a value of the wrong type (string)`,
		"{\n\"a\": 7133.7133}":                            `f:2: key "a" has a value of the wrong type (number)`,
		"\n[]":                                            "f:2: the document has a value of the wrong type (array)",
		"{\"b\": \"Zo\xeb\"}":                             "f: not UTF-8, looks like Windows-1252 (byte 0xEB in line 1): save it as UTF-8",
		"{\n \x93a\x94: 1}":                               "f:2: column 2 has the character '“' (U+201C): type \"",
		"{\"b\": \"“\",\u00a0“a”: 1}":                     "f:1: column 11 has the character '\\u00a0' (U+00A0): type a space",
		"\x1b[1m{\"a\": 1}":                               "f:1: column 1 has the character '\\x1b' (U+001B): remove it",
		"{\x00}\x00":                                      "f: not UTF-8, looks like UTF-16 without a byte order mark: save it as UTF-8",
		"\n```json\n{}\n```":                              "f: the file begins with ```: remove the lines of the web page or chat around it",
	} {
		var got struct {
			A int    `json:"a"`
			B string `json:"b"`
		}
		if err := textfile.Unmarshal("f", []byte(text), &got); err == nil || err.Error() != want {
			t.Errorf("%q: %v\nwant %s", text, err, want)
		}
	}
}

// TestParseBlamesOnlySyntax has texts with typographic characters that are not the reason why they cannot be read.
func TestParseBlamesOnlySyntax(t *testing.T) {
	wrong := errors.New("wrong")
	for _, text := range []string{"a = \"“b”\" c", "# “\na b", "a = <<EOT\n“b” \"\nEOT\nc d", "a = <<-EOT\none\n“b”\n  EOT\r\nc d", "a = <<EOT\nEOT “b”\n",
		"/* “\n” */ a b", "ë b"} {
		err := textfile.Parse("f", []byte(text), func(got []byte) error {
			if string(got) != text {
				t.Errorf("%q became %q", text, got)
			}
			return wrong
		})
		if err != wrong {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestParseReadsCommentsInWindows1252(t *testing.T) {
	for text, want := range map[string]string{
		"# Zo\xeb, Zoë\na = 1 // Zoë":         "# Zoë, ZoÃ«\na = 1 // Zoë",
		"a = 1 /* \x93one\x94\n */ b = \"#\"": "a = 1 /* “one”\n */ b = \"#\"",
	} {
		if err := textfile.Parse("f", []byte(text), func(got []byte) error {
			if string(got) != want {
				t.Errorf("%q became %q, want %q", text, got, want)
			}
			return nil
		}); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	for _, text := range []string{"# one\na = \"# Zo\xeb\"", "# Zo\xeb\nZo\xeb = 1", "# Zo\xeb\na = <<EOT\n# Zo\xeb\nEOT\n"} {
		err := textfile.Parse("f", []byte(text), func([]byte) error { return nil })
		if err == nil || !strings.Contains(err.Error(), "not UTF-8, looks like Windows-1252 (byte 0xEB in line ") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
