package ui

import (
	"encoding/json"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

func TestConflictsOnAKey(t *testing.T) {
	stored := func(value string) string {
		text, _ := json.Marshal([]map[string]any{{"Value": []byte(value), "ModifyIndex": 9, "Flags": 42, "Session": "s1"}})
		return string(text)
	}
	save := url.Values{"index": {"7"}, "flags": {"1"}, "value": {"mine"}, "anyway": {"1"}}
	create, remove := url.Values{"index": {"0"}, "value": {"mine"}}, url.Values{"index": {"7"}, "delete": {"1"}}
	const mine, newIndex = "\nmine</textarea>", `name="index" value="9"`
	for name, c := range map[string]struct {
		stored string // "" if the key is gone
		form   url.Values
		want   []string
	}{
		"text":    {stored("<theirs>"), save, []string{"&lt;theirs&gt;</pre>", "8 bytes", mine, newIndex, `value="42"`, "Locked by"}},
		"binary":  {stored("\x00\x01"), save, []string{"00000000  00 01", "2 bytes", mine, newIndex}},
		"long":    {stored(strings.Repeat("\x00", maxHex+1)), save, []string{"too long to show in full", "4097 bytes", mine, "Save in"}},
		"gone":    {"", save, []string{"else deleted", mine, `name="index" value="0"`}},
		"unknown": {"no JSON", save, []string{"cannot be read", mine, `name="index" value="7"`}},
		"new key": {stored("theirs"), create, []string{"already exists", "theirs</pre>", "6 bytes", mine}},
		"delete":  {stored("theirs"), remove, []string{"not deleted", "theirs</textarea>", "6 bytes", newIndex}},
	} {
		answers := map[string]string{"PUT /v1/kv/x": "false", "DELETE /v1/kv/x": "false"}
		if c.stored != "" {
			answers["GET /v1/kv/x"] = c.stored
		}
		u, _ := pagesOf(t, answers)
		w := ask(u, near, "POST", "keys/x", c.form, nil)
		page := w.Body.String()
		if w.Code != http.StatusConflict || strings.Contains(page, "0 bytes") {
			t.Errorf("%s: %d\n%.3000s", name, w.Code, page)
		}
		for _, want := range c.want {
			if !strings.Contains(page, want) {
				t.Errorf("%s: the page lacks %q", name, want)
			}
		}
	}
}

// A form that was refused says nothing about the stored value.
func TestRefusedFormHasNoSize(t *testing.T) {
	u, a := pagesOf(t, nil)
	a.broken = "/v1/kv/x"
	for _, from := range []string{near, far} {
		page := ask(u, from, "POST", "keys/x", url.Values{"index": {"7"}, "value": {"mine"}}, nil).Body.String()
		if strings.Contains(page, "0 bytes") || !strings.Contains(page, "\nmine</textarea>") {
			t.Errorf("from %s:\n%s", from, page)
		}
	}
}

// Each link to a folder has the names of all folders above it. Their sum must not grow with the square of the key's length.
func TestLinksToTheFoldersOfALongKey(t *testing.T) {
	folder := strings.Repeat("a/", 20_000)
	size, shown := 0, ""
	for _, link := range parents(folder + "key") {
		size, shown = size+len(link.Key), shown+link.Name+"/"
	}
	if size > 2*len(folder) || shown != folder {
		t.Errorf("the links have %d bytes, and show %d of the folder's %d bytes", size, len(shown), len(folder))
	}
}
