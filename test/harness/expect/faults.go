package expect

import (
	_ "embed"
	"os"
	"strings"
	"testing"
)

// knownFaultList lists the faults of the product that tests show and that are not fixed yet. A fault's name stands on a line of its own.
// The indented lines below it say what a user would notice.
//
//go:embed known-faults.txt
var knownFaultList string

// KnownFault skips a test that fails because of a fault in known-faults.txt. It fails the test if the name is not listed.
// With LICTOR_TEST_KNOWN_FAULTS=run it returns, so that the test can show the fault. Pass the name as a string literal.
//
// A test that meets the fault only in some runs calls KnownFault when it has seen exactly that fault.
func KnownFault(t testing.TB, name string) {
	t.Helper()
	skipIfListed(t, knownFaultList, name)
}

func skipIfListed(t testing.TB, list, name string) {
	t.Helper()
	switch effect, listed := parseFaults(list)[name]; {
	case !listed:
		t.Fatalf("the fault %q is not listed in test/harness/expect/known-faults.txt", name)
	case os.Getenv("LICTOR_TEST_KNOWN_FAULTS") != "run":
		t.Skipf("known fault: %s: %s", name, effect)
	}
}

// parseFaults returns the description of each fault by its name.
func parseFaults(list string) map[string]string {
	faults := map[string]string{}
	var name string
	for line := range strings.Lines(list) {
		switch text := strings.TrimSpace(line); {
		case text == "":
		case strings.HasPrefix(line, text):
			name = text
			faults[name] = ""
		default:
			faults[name] = strings.TrimSpace(faults[name] + " " + text)
		}
	}
	return faults
}
