//go:build lint

package advice

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// What a list has instead of the name of a test.
const (
	notFollowed = "-"
	notAdvice   = "none"
)

// An entry is a line of a list in testdata.
type entry struct {
	place    string // file and line
	test     string
	fragment string
}

func (e entry) matches(m message) bool {
	return strings.Contains(m.says, e.fragment) || strings.Contains(m.text, e.fragment) || e.fragment == "^"+m.says+"$"
}

func readLists(t *testing.T) (entries []entry) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for i, line := range strings.Split(string(content), "\n") {
			if line == "" || line[0] == '#' {
				continue
			}
			e := entry{place: fmt.Sprintf("%s:%d", file, i+1)}
			if e.test, e.fragment, _ = strings.Cut(line, "\t"); e.fragment == "" {
				t.Fatalf("%s: write the name of a test, a tab, and a part of the message", e.place)
			}
			if unquoted, err := strconv.Unquote(`"` + e.fragment + `"`); err == nil { // it may be copied from the source
				e.fragment = unquoted
			}
			entries = append(entries, e)
		}
	}
	return entries
}

// entryFor returns the entry with the longest fragment of m, so that a short message does not lend its test to a longer one.
func entryFor(m message, entries []entry) (best entry) {
	for _, e := range entries {
		if len(e.fragment) > len(best.fragment) && e.matches(m) {
			best = e
		}
	}
	return best
}

func TestAdviceIsListed(t *testing.T) {
	t.Parallel()
	source, entries := readSource(t), readLists(t)
	for _, e := range entries {
		if !slices.ContainsFunc(source.messages, e.matches) {
			t.Errorf("%s: no message contains %q. Update the line and its test, or delete the line if the advice is gone", e.place, e.fragment)
		}
		if name, _, _ := strings.Cut(e.test, "/"); name != notFollowed && name != notAdvice && !source.tests[name] {
			t.Errorf("%s: there is no test %s", e.place, name)
		}
	}

	var list strings.Builder
	var followed, left, other int
	for _, m := range source.messages {
		if !m.isAdvice() {
			continue
		}
		e := entryFor(m, entries)
		switch {
		case e.test == "" && m.isAboutSecurity():
			t.Errorf("%s\nThis advice is in no list. Write a test that follows it, and name the test in test/advice/testdata: see main_test.go", m)
		case e.test == "" || e.test == notAdvice:
			other++
		case e.test == notFollowed:
			left++
		default:
			followed++
		}
		fmt.Fprintf(&list, "%s\t%s\n", e.test, m)
	}
	if testing.Verbose() {
		fmt.Fprintf(t.Output(), "%sAbout keys, certificates, joining and tokens: %d followed, %d not followed. Other messages: %d.\n",
			&list, followed, left, other)
	}
}
