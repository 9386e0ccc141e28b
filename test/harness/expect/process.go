package expect

import (
	"os"
	"os/exec"
	"testing"
)

// InOwnProcess runs the body of a top-level test in a new process. A test that measures the heap needs that, because the timers and
// goroutines of earlier tests free their memory at any time.
func InOwnProcess(t *testing.T, body func(*testing.T)) {
	t.Helper()
	const variable = "LICTOR_TEST_OWN_PROCESS"
	if os.Getenv(variable) == t.Name() {
		body(t)
		return
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+t.Name())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}
