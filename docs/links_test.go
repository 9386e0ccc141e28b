//go:build lint

package docs_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	codeBlock   = regexp.MustCompile("(?ms)^ *```.*?^ *```")
	link        = regexp.MustCompile(`\]\(([^):#\s]*)(?:#([^)\s]+))?\)`)
	heading     = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notInAnchor = regexp.MustCompile(`[^a-z0-9_ -]`)
)

// Each link between the pages leads to a file that exists, and to a heading in it.
func TestLinks(t *testing.T) {
	for _, pattern := range []string{"../*.md", "*.md", "*/*.md"} {
		pages, _ := filepath.Glob(pattern)
		for _, page := range pages {
			for _, m := range link.FindAllStringSubmatch(prose(t, page), -1) {
				target, anchor := page, m[2]
				if m[1] != "" {
					target = filepath.Join(filepath.Dir(page), m[1])
				}
				checkLink(t, page, target, anchor)
			}
		}
	}
}

// prose returns a page without its blocks of code.
func prose(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	return codeBlock.ReplaceAllString(string(text), "")
}

// anchors returns the names by which links lead to the headings of a page.
func anchors(page string) (names []string) {
	for _, m := range heading.FindAllStringSubmatch(page, -1) {
		names = append(names, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return names
}

var (
	pageName   = regexp.MustCompile(`\b((?:guides|reference|development)/[a-zA-Z-]+\.md)(?:#([a-z0-9_-]+))?`)
	namesPages = regexp.MustCompile(`\.(go|html|hcl|sh|mk|yml)$`)
)

// Messages, comments and scripts name a page by its file, so that this test notices when the page or its heading moves.
func TestPagesThatTheCodeNames(t *testing.T) {
	root := os.DirFS("..")
	for _, folder := range []string{"agent", "command", "gossip", "internal", "packaging", "rpc", "test", "tlsutil"} {
		err := fs.WalkDir(root, folder, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || !namesPages.MatchString(file) {
				return err
			}
			text, err := fs.ReadFile(root, file)
			for line := range strings.Lines(string(text)) {
				if strings.Contains(line, ".md") { // much faster than the expression
					for _, m := range pageName.FindAllStringSubmatch(line, -1) {
						checkLink(t, file, m[1], m[2])
					}
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

// checkLink fails the test unless the file target exists, and has the heading anchor. anchor may be "".
func checkLink(t *testing.T, from, target, anchor string) {
	t.Helper()
	if _, err := os.Stat(target); err != nil {
		t.Errorf("%s: %v", from, err)
	} else if anchor != "" && !slices.Contains(anchors(prose(t, target)), anchor) {
		t.Errorf("%s: %s has no heading #%s", from, target, anchor)
	}
}
