package upgrade

import (
	"os"
	"testing"
)

// lastRelease returns the program from which make test-upgrade upgrades. Without one, it skips the test.
func lastRelease(t *testing.T) string {
	t.Helper()
	program := os.Getenv("LICTOR_TEST_OLD")
	if program == "" {
		t.Skip("make test-upgrade runs it")
	}
	return program
}
