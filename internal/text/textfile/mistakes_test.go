package textfile_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/hcl/parser"

	"lictor/internal/text/textfile"
)

func checkMistakes(t *testing.T, find func([]byte) *textfile.Mistake, cases map[string]string) {
	t.Helper()
	for text, want := range cases {
		m := find([]byte(text))
		if m == nil {
			t.Errorf("%s: no mistake, want %s", text, want)
		} else if got := fmt.Sprintf("%d:%d %s", m.Line, m.Column, m.What); !strings.HasPrefix(got, want) || strings.Contains(got, "hush") {
			t.Errorf("%s\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestHCLMistakes(t *testing.T) {
	checkMistakes(t, textfile.HCLMistake, map[string]string{
		"a = 1\r\nports {\r\n b = 1\r\n": "2:7 this { has no closing brace",
		"a { b = 1 }\n}":                 "2:1 this } has no opening brace",
		"a = [\"hush\"\nb = 1":           "1:5 this [ has no closing bracket",
		"a { b = [1 }":                   "1:9 this [ has no closing bracket",
		"a = [{ b = 1 ]":                 "1:6 this { has no closing brace",
		"a = 1 ]":                        "1:7 this ] has no opening bracket",
		"a = \"hush\nb = \"x\"":          "1:5 a string has no closing quote",
		"a = \"hush${\"\nb = 1":          "1:5 a string has no closing quote, or a ${",
		`a = ["hush" "b"]`:               "1:13 a comma is missing",
		"a = [{ b = 1 }\n{ b = 2 }]":     "2:1 a comma is missing",
		`a = "C:\hush"`:                  "1:5 a backslash",
		`a = "\400"`:                     "1:5 a backslash",
		`a = 'hush'`:                     "1:5 strings need double quotes",
		`a = "say "hush" now"`:           "1:11 a quote in a string",
		"hush\nb = true":                 "1:1 a key has no = with a value",
		`a "hush"`:                       "1:1 a key has no = with a value",
		`a = "b", "hush"`:                "1:10 a key has no = with a value",
		"a =\nb = 1":                     "1:1 a key has no value",
		"a = # hush":                     "1:1 a key has no value",
		"a { b = } }":                    "1:5 a key has no value",
		"a == 1":                         "1:4 there is an = too many",
		"a = 1,,":                        "1:7 there is a comma too many",
		"a = 1;":                         "1:6 a semicolon",
		`a: "hush"`:                      "1:2 write = after a key",
		"a = hush":                       "1:5 a value needs double quotes",
		"a = True":                       "1:5 a value needs double quotes",
		"a = [hush]":                     "1:6 a value needs double quotes",
		"a = 10s\nb = 1":                 "1:7 a value needs double quotes",
		"a = 10s\nacl {}":                "1:7 a value needs double quotes",
		"hush\nacl {}":                   "1:1 a key has no = with a value",
		"a = 10.0.0.1":                   "1:9 a value needs double quotes",
		"a = [10.0.0.1]":                 "1:10 a value needs double quotes",
		"a = /var/hush":                  "1:5 a value needs double quotes",
		"a = ${HUSH}":                    "1:5 a value needs double quotes",
		"a = {{ hush }}":                 "1:6 {{ looks like a template",
		"= 1":                            "1:1 a key is missing",
		"a = 1 /* hush":                  "1:7 a comment",
		"a = <<END\nhush\n":              "1:5 a heredoc has no closing line",
	})
}

// What we rely on in jsontext: the offset of an error is that of the wrong character, or of the backslash of a wrong escape.
// Why: it promises only that the error is at or after the offset, and does not export the kinds of its errors.
func TestJSONMistakes(t *testing.T) {
	checkMistakes(t, textfile.JSONMistake, map[string]string{
		"{\"a\": {\n\"b\": \"}\"}":  "1:1 this { has no closing brace",
		`{"a": [1}`:                 "1:7 this [ has no closing bracket",
		`{"a": ["x", "b": 1}`:       "1:7 this [ has no closing bracket",
		`{"a": 1}}`:                 "1:9 this bracket closes nothing",
		`{"a": 1}, "b": 2}`:         "1:9 there is text after the end",
		"{\"a\": \"hush\n}":         "1:12 a string has no closing quote",
		`{"a": "hush`:               "1:12 a string has no closing quote",
		"{\"a\": \"\thush\"}":       "1:8 a string has a control character",
		"{\"a\": 1\n\"b\": 2}":      "2:1 a comma is missing",
		`{"a": ["hush" "b"]}`:       "1:15 a comma is missing",
		`{"a": 1,, "b": 2}`:         "1:9 there is a comma too many",
		"{\"a\": 1,\n}":             "1:8 there is a comma too many",
		`{"a": "C:\hush"}`:          "1:11 a backslash",
		`{'a': 'hush'}`:             "1:2 strings need double quotes",
		`{"a": "say "hush" again"}`: "1:13 a quote in a string",
		`{a: "hush"}`:               "1:2 a key in double quotes",
		`{"a" = "hush"}`:            "1:6 a key needs a colon",
		`{"a": , "b": 1}`:           "1:7 a key has no value",
		`{"a": hush}`:               "1:7 a value needs double quotes",
		`{"a": true1}`:              "1:11 a value needs double quotes",
		`{"a": émile}`:              "1:7 a value needs double quotes",
		`{"é": 1€}`:                 "1:8 a value needs double quotes",
		`{"a": none}`:               "1:8 a value needs double quotes",
		`{"a": 10.0.0.1}`:           "1:11 a value needs double quotes",
		`{"a": {{ hush }}}`:         "1:8 {{ looks like a template",
		`{"a": 1; "b": 2}`:          "1:8 a semicolon",
		`{"a": "C:\users\hush"}`:    "1:11 a backslash",
		`{"a": "hush\`:              "1:13 a string has no closing quote",
		`{"a": tru}`:                "1:10 a value needs double quotes",
		`{"a": 1.}`:                 "1:9 a value needs double quotes",
		`{"a"`:                      "1:1 this { has no closing brace",
		" \n":                       "2:1 the text is empty",
		strings.Repeat("[", 10001):  "1:10001 objects and lists are nested too deeply",
	})
}

// FuzzMistakes compares with the libraries. Its seeds are two documents, each with one character less, or cut off.
func FuzzMistakes(f *testing.F) {
	for _, text := range []string{
		"a \"b\" { c = [1, [2] [3], { d = -1.5 }], e = \"f\\\\\" } # g\nh = <<I\nj\nI\n/* k */ l = true",
		`{"a": [1, {"b": null}], "c": "d\\", "e": -1.5}`,
	} {
		for i := range text {
			f.Add(text[:i] + text[i+1:])
			f.Add(text[:i])
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		if m := textfile.JSONMistake([]byte(text)); (m == nil) != json.Valid([]byte(text)) {
			t.Errorf("%q as JSON: %v", text, m)
		}
		m := textfile.HCLMistake([]byte(text))
		_, err := parser.Parse([]byte(text))
		passedOver := m != nil && (m.LacksValue() || strings.ContainsAny(text, `{\`))
		if err != nil && m == nil || err == nil && m != nil && !passedOver {
			t.Errorf("%q as HCL: %v, but the library says %v", text, m, err)
		}
	})
}
