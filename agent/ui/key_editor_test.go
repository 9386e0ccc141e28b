package ui

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// storedKey returns the response of the API for a key.
func storedKey(value string, index int) string {
	text, _ := json.Marshal([]map[string]any{{"Value": []byte(value), "ModifyIndex": index, "Flags": 42}})
	return string(text)
}

func TestWhenBrokenJSONGetsAWarning(t *testing.T) {
	for _, c := range []struct {
		key, stored, typed string // stored is "" for a new key
		warns              bool
	}{
		{"x", `{"a": 1}`, `{"a": 1`, true}, {"x", " \n[1]\n", "text", true}, {"x", `"quoted"`, `"quoted`, true}, {"x", `{}`, "", true},
		{"x", "{\r\n\n}", "{", true}, // a form cannot show this value, but can overwrite it after a conflict
		{"x.json", "", "{", true}, {"X.JSON", "", "", true}, {"x.json", "{", "{{", true}, {"x.json", "8", "eight", true},
		{"x", `{"a": 1}`, `{"a": 1, "a": 1e999}`, false}, {"x.json", "", " 8\n", false},
		{"x", "", "{", false}, {"x", "{", "{{", false}, {"x.json/y", "text", "{", false},
		{"x", "8", "8s", false}, {"x", "true", "auto", false}, // these are plain text as much as JSON
	} {
		u, a := pagesOf(t, map[string]string{"PUT /v1/kv/" + c.key: "true"})
		page, form := "keys", url.Values{"index": {"0"}, "name": {c.key}, "value": {c.typed}}
		if c.stored != "" {
			a.answers["GET /v1/kv/"+c.key] = storedKey(c.stored, 7)
			page, form = "keys/"+c.key, url.Values{"index": {"7"}, "value": {c.typed}}
		}
		w := ask(u, near, "POST", page, form, nil)
		warned := w.Code == http.StatusUnprocessableEntity && strings.Contains(w.Body.String(), "anyway")
		if written := slices.Contains(a.asked, "PUT /v1/kv/"+c.key+" "); warned != c.warns || written == c.warns {
			t.Errorf("%+v: status %d, written: %t", c, w.Code, written)
		}
	}
}

func TestWhereJSONIsBroken(t *testing.T) {
	for text, want := range map[string]struct {
		line, column int
		at           string
	}{
		"{\n  \"a\": 1\n  \"b\": 2\n}": {3, 3, `"`}, "{\r\n\"a\": x\r\n}": {2, 6, "x"}, `{"Grüße😀": “a”}`: {1, 12, "“"},
		"{\"a\": \"b\r\n}": {1, 9, ""}, "{}\n}": {2, 1, "}"}, "\ufeff{}": {1, 1, "\ufeff"}, "[1,\n]": {2, 1, "]"},
		"": {1, 1, ""}, "[1,\n 2\n\n": {2, 3, ""}, `{"a": "bc`: {1, 10, ""},
	} {
		got := findJSONError(text)
		if got == nil || got.Line != want.line || got.Column != want.column || got.At != want.at {
			t.Errorf("%q: got %+v, want %+v", text, got, want)
		}
	}
	long := strings.Repeat("1,", 1000)
	if got := findJSONError("[" + long + "x," + long + "1]").Excerpt(); len(got.Before+got.After) > 200 || got.At != "x" {
		t.Errorf("the excerpt of a long line is %+v", got)
	}
}

// The warning is a form like the one before it: same bytes, same flags, same index for check-and-set.
func TestSavingThroughTheWarning(t *testing.T) {
	for _, newline := range []string{"\n", "\r\n"} {
		u, a := pagesOf(t, map[string]string{"GET /v1/kv/x": storedKey("{"+newline+"}", 7), "PUT /v1/kv/x": "true"})
		var written url.Values
		a.index = func(r *http.Request) string {
			if r.Method == http.MethodPut {
				written = r.URL.Query()
			}
			return "1"
		}
		const typed = "\r\n{\"</textarea><b>&amp;\": ü\t\r\n\r\n"
		c := &client{from: []string{near}}
		save := func(page *httptest.ResponseRecorder, fields url.Values) *httptest.ResponseRecorder {
			return c.submit(t, u, page, "Save in", fields)
		}
		warning := save(c.send(u, "keys/x?dc=dc2", nil), url.Values{"value": {typed}})
		wants(t, warning, "line 2, column 25", "<mark>ü</mark>", "Save anyway in dc2")
		lacks(t, warning, "<b>", "data-live")
		if again := save(warning, nil); again.Code != http.StatusUnprocessableEntity {
			t.Errorf("Save without a fix: status %d, want another warning", again.Code)
		}
		save(warning, url.Values{"anyway": {"1"}})
		if want := strings.ReplaceAll(typed, "\r\n", newline); a.sent != want || written.Encode() != "cas=7&dc=dc2&flags=42" {
			t.Errorf("wrote %q with %v, want %q", a.sent, written, want)
		}

		a.answers["GET /v1/kv/x"], a.answers["PUT /v1/kv/x"] = storedKey(`["theirs"]`, 9), "false"
		for _, fields := range []url.Values{nil, {"anyway": {"1"}, pageIDField: {"of another tab"}}} {
			wants(t, save(warning, fields), "Someone else changed", "theirs", "&lt;/textarea&gt;", `name="index" value="9"`)
		}
	}
}

// Without the stored value, nobody knows whether a warning is due.
func TestNothingIsSavedIfTheStoredValueIsUnknown(t *testing.T) {
	u, a := pagesOf(t, map[string]string{"GET /v1/kv/x": "cut off", "PUT /v1/kv/x": "true"})
	wants(t, ask(u, near, "POST", "keys/x", url.Values{"index": {"7"}, "value": {"mine"}}, nil), "\nmine</textarea>")
	if a.sent != "" {
		t.Errorf("wrote %q", a.sent)
	}
}

func TestLinesAreNumberedWithoutJavaScript(t *testing.T) {
	for value, want := range map[string][]string{
		"": {""}, "\n<a>\n": {"", "<a>", ""}, "a\r\nb": {"a", "b"},
		strings.Repeat("\n", numberedLines): nil, strings.Repeat("a", numberedBytes+1): nil,
	} {
		u, _ := pagesOf(t, map[string]string{"GET /v1/kv/x": storedKey(value, 7)})
		if got := captured(ask(u, near, "GET", "keys/x", nil, nil), `<div>([^<]*)</div>`); !slices.Equal(got, want) {
			t.Errorf("%.20q: the numbered lines are %.20q, want %q", value, got[:min(len(got), 5)], want)
		}
	}
}

func TestInvisibleCharactersAreShownAndEditable(t *testing.T) {
	for value, want := range map[string][]string{
		"{\"team\":\"👨\u200d💻\"}": {"line 1, column 11", "U+200D"}, "می\u200cخواهم": {"U+200C"}, "a\nb\u200f": {"line 2, column 2", "U+200F"},
		"soft\u00adhyphen": {"U+00AD"}, "\ufeffa = 1": {"line 1, column 1", "U+FEFF"}, "a\u00a0b\u2028": {"2 invisible characters", "U+00A0", "U+2028"},
		"\x1b[1m": {"U+001B"}, strings.Repeat("\u200b", 50): {"50 invisible characters"},
		"a\tb c\r\n": nil, "Grüße ☃ \ue000 \U0001FAFF": nil,
	} {
		u, a := pagesOf(t, map[string]string{"GET /v1/kv/x": storedKey(value, 7), "PUT /v1/kv/x": "true"})
		c := &client{from: []string{near}}
		page := c.send(u, "keys/x", nil)
		if want == nil {
			lacks(t, page, "invisible")
		}
		for _, text := range want {
			wants(t, page, strings.ReplaceAll(text, "+", "&#43;"))
		}
		if c.submit(t, u, page, "Save in", nil); a.sent != value {
			t.Errorf("saving %q unchanged wrote %q", value, a.sent)
		}
	}
}
