//go:build lint

package advice

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// "lictor evict" revokes all join tokens for several machines, and "lictor authority revoke" those that the machine has used. So a message,
// help text or page that advises either for a machine that is merely gone must say what happens to the tokens.
func TestTidyingUpSparesJoinTokens(t *testing.T) {
	t.Parallel()
	var (
		joint   = regexp.MustCompile(`" ?\+\s*"`)
		literal = map[string]*regexp.Regexp{".go": regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"`), ".html": regexp.MustCompile(`.+`)}
		tidies  = regexp.MustCompile(`(?i)(not expect|not come back|gone for good|no longer need)[^.]*\b(evict|revoke)`)
		warns   = regexp.MustCompile(`revokes [^.]*join token`)
	)
	// The eviction of a server stores these texts. It has just revoked all join tokens anyway.
	stored := []string{"it has not been back since a restore or a recovery", "which has missed the eviction"}
	root := os.DirFS("../..")
	err := fs.WalkDir(root, ".", func(name string, _ fs.DirEntry, err error) error {
		texts := literal[path.Ext(name)]
		if err != nil || texts == nil || strings.HasSuffix(name, "_test.go") || onlyForTests.MatchString(name) {
			return err
		}
		content, err := fs.ReadFile(root, name)
		for _, text := range texts.FindAllString(joint.ReplaceAllString(string(content), ""), -1) {
			isStored := slices.ContainsFunc(stored, func(s string) bool { return strings.Contains(text, s) })
			if tidies.MatchString(text) && !warns.MatchString(text) && !isStored {
				t.Errorf("%s: %s", name, text)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
