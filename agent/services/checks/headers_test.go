package checks

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

func TestManualListsTheHeadersAfterARedirect(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/definitions.md")
	if err != nil {
		t.Fatal(err)
	}
	sentence := regexp.MustCompile(`check's\s+headers\s+only([^.]*)`).Find(page)
	listed := regexp.MustCompile(`[A-Z][\w-]+`).FindAllString(string(sentence), -1)
	if !slices.Equal(append(listed, Mark), publicHeaders) { // Mark is the agent's header, and not the check's
		t.Errorf("the manual lists %v, and a check sends %v", listed, publicHeaders)
	}
}
