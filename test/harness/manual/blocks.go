package manual

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Read returns a file of the manual. page is a path below docs/.
func Read(t testing.TB, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root(t), "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Block returns the first block of code in a language from a section of a page, so that a test can run what the manual says.
func Block(t testing.TB, page, heading, language string) string {
	t.Helper()
	_, section, _ := strings.Cut(Read(t, page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, block, _ := strings.Cut(section, "```"+language+"\n")
	code, _, found := strings.Cut(block, "```")
	if !found {
		t.Fatalf("docs/%s has no block of %s under the heading %q", page, language, heading)
	}
	return code
}
