package test

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// retiredPhrases are other names for things that have one name. The patterns are in lower case, and match whole words.
var retiredPhrases = []struct{ pattern, instead string }{
	{`shut(s|ting)? (\S+ ){0,2}out`, `"evict", "revoke" or "lose contact with the cluster"`},
	{`postures?|rungs?|ladders?|encryption states?`, `"step"`},
	{`(gone|lost) for good`, `"will not come back"`},
	{`(is|are|was|were|been) (still )?away`, `"down"`},
	{`(agent|server|client|member|machine)s? (that )?(is|are|was|were|has been) (switched )?(off|gone)`, `"down" or "lost"`},
	{`(dead|failed) (agent|server|client)s?`, `"down"`},
	{`the way back|(go|goes|going) back to consul`, `"roll back"`},
	{`web (ui|interface)`, `"web pages"`},
}

// keptTexts have a retired phrase, and stay because programs may match them.
var keptTexts = []string{
	"`posture`", `"posture"`, ".posture", // a log key, and the end of the names of metrics
	`"Ladders"`,                                // a field of the encryption status
	"this server was away for too long",        // consensus.ErrTooOld
	"has noticed that the member is gone",      // wire.ErrNodeTaken
	"this cluster can still go back to Consul", // wire.ErrMayRollBack
	"If they are gone for good, restore",       // wire.OtherClusterAdvice
}

// readByUsers matches the files whose words are checked. Of a Go file only the strings count, and of any other file all text.
var (
	readByUsers = regexp.MustCompile(`^(agent|command|gossip|internal|rpc|tlsutil)/.*\.(go|html)$|^docs/(monitoring|guides|reference)/|^(docs/)?(README|benchmarks)\.md$`)
	onlyInTests = regexp.MustCompile(`_test\.go$|test/|/testdata/`)
)

func TestOneWordForOneThing(t *testing.T) {
	t.Parallel()
	texts := textsForUsers(t)
	for _, phrase := range retiredPhrases {
		pattern := regexp.MustCompile(`\b(` + phrase.pattern + `)\b`)
		for file, text := range texts {
			for _, found := range pattern.FindAllString(text, -1) {
				t.Errorf("%s says %q: say %s", file, found, phrase.instead)
			}
		}
	}
}

// textsForUsers returns the text of each file that users read: on one line, in lower case, and without keptTexts.
func textsForUsers(t *testing.T) map[string]string {
	texts := map[string]string{}
	root := os.DirFS("..")
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !readByUsers.MatchString(name) || onlyInTests.MatchString(name) {
			return err
		}
		content, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		text := string(content)
		if path.Ext(name) == ".go" {
			text = stringLiterals(content)
		}
		text = strings.Join(strings.Fields(text), " ")
		for _, kept := range keptTexts {
			text = strings.ReplaceAll(text, kept, "")
		}
		texts[name] = strings.ToLower(text)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return texts
}

// stringLiterals returns the strings of a Go file with their quotes. Strings that are joined by + become one.
func stringLiterals(source []byte) string {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	var text strings.Builder
	for {
		switch _, kind, literal := s.Scan(); kind {
		case token.STRING:
			text.WriteString(literal)
		case token.ADD:
			text.WriteString("+")
		case token.EOF:
			return strings.NewReplacer(`"+"`, "", `\n`, " ").Replace(text.String())
		}
	}
}
