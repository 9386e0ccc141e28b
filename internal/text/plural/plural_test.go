package plural_test

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/internal/text/plural"
)

func TestCount(t *testing.T) {
	for noun, many := range map[string]string{"rule": "rules", "log entry": "log entries", "key": "keys", "day": "days", "address": "addresses"} {
		for n, want := range []string{"0 " + many, "1 " + noun, "2 " + many} {
			if got := plural.Count(n, noun); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	}
}

// numbered matches a number and, up to two words later, a word that ends as a plural does. The number is a verb
// of package fmt, or an action in a template.
var numbered = map[string]*regexp.Regexp{
	".go":   regexp.MustCompile(`%d ((?:[a-z]+ ){0,2}?(?:[a-z]*[a-hj-rtv-z]s|%ss))\b`),
	".html": regexp.MustCompile(`\{\{(?:len |days )?[.$][\w.$]*\}\} ((?:(?:more|other) )?[a-z]*[a-hj-rtv-z]s)\b`),
}

// neverOne matches lines whose number is a limit or is over one, and lines that treat 1 by themselves.
var neverOne = regexp.MustCompile(`\b[mM]ax[A-Z]|at most|%d (bytes|bits|times (its|the|limits))|\{\{if (eq|gt) [^}]* 1\}\}`)

// rightAsTheyAre are the other texts that need no plural.Count.
var rightAsTheyAre = []string{
	// The number is never 1.
	"a cluster of %d servers", "of the %d servers that bootstrap_expect", "can open only %d files", "already %d join tokens",
	"longer than %d characters", "has %d keys already", "first %d of %d keys", "%d errors occurred", "%d join tokens are open", "%d more servers may fail",
	// Scripts search for these texts of Consul.
	"by contacting %d nodes", "%d/%d nodes reported",
	// The word is no noun.
	"%d selects", "%d has", "}} has", "}} was", "}} does",
}

// No message and no page can say "1 tokens".
func TestNumbersAgreeWithTheirNouns(t *testing.T) {
	tree := os.DirFS("../../..")
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (name == "test" || name == "packaging" || name != "." && name[0] == '.') {
			return fs.SkipDir
		}
		pattern := numbered[path.Ext(name)]
		if err != nil || pattern == nil || strings.HasSuffix(name, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(tree, name)
		for i, line := range strings.Split(string(text), "\n") {
			m := pattern.FindString(line)
			if m != "" && !neverOne.MatchString(line) && !slices.ContainsFunc(rightAsTheyAre, func(s string) bool { return strings.Contains(line, s) }) {
				t.Errorf("%s:%d: %q is wrong for 1: use plural.Count, or count in a template", name, i+1, m)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
