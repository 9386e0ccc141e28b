//go:build lint

package docs_test

import (
	"io/fs"
	"strings"
	"testing"

	"lictor/docs"
)

// maxGuideWords is the length beyond which a guide has more than one task.
const maxGuideWords = 1500

func TestContentsListEachPageOnce(t *testing.T) {
	contents := prose(t, docs.Contents)
	pages, _ := fs.Glob(docs.Files, "*/*.md") // only a wrong pattern is an error
	for _, page := range append(pages, "benchmarks.md") {
		if n := strings.Count(contents, "]("+page+")"); n != 1 {
			t.Errorf("%s has %d links to %s, want 1", docs.Contents, n, page)
		}
	}
}

func TestGuidesAreShort(t *testing.T) {
	guides, _ := fs.Glob(docs.Files, "guides/*.md")
	for _, guide := range guides {
		text, err := docs.Files.ReadFile(guide)
		if err != nil {
			t.Fatal(err)
		}
		if words := len(strings.Fields(string(text))); words > maxGuideWords {
			t.Errorf("%s has %d words: split it, or move corner cases into their error messages", guide, words)
		}
	}
}
