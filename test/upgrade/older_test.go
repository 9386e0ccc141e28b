package upgrade

import (
	"os"
	"os/exec"
	"testing"

	"lictor/test/harness"
)

// olderProgram returns the program from which make test-upgrade upgrades. Without one, it skips the test.
func olderProgram(t *testing.T) string {
	t.Helper()
	if os.Getenv("LICTOR_TEST_OLD") == "" || os.Getenv("LICTOR_TEST_OLD_COMMIT") == "" {
		t.Skip("make test-upgrade runs it")
	}
	return os.Getenv("LICTOR_TEST_OLD")
}

// olderProgramHasRoster reports whether the commit of the older program has the package roster.
func olderProgramHasRoster(t *testing.T) bool {
	t.Helper()
	found, err := exec.Command("git", "ls-tree", "--full-tree", os.Getenv("LICTOR_TEST_OLD_COMMIT"), "agent/identity/roster").Output()
	harness.Must(t, err)
	return len(found) > 0
}
