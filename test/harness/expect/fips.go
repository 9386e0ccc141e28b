package expect

import (
	"crypto/fips140"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// FIPSOnly is the variable with which Go refuses all algorithms that FIPS 140-3 does not approve.
const FIPSOnly = "GODEBUG=fips140=only"

// NotApproved skips a test in FIPS 140-3 mode. what names the algorithm or the key that the test needs.
func NotApproved(t testing.TB, what string) {
	t.Helper()
	if fips140.Enabled() {
		t.Skip("FIPS 140-3 excludes " + what + "; make test-long runs it")
	}
}

// WithFIPSOnly is the whole body of a top-level test, which it runs with FIPSOnly. A process cannot
// change its mode, so this may start another one.
func WithFIPSOnly(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if fips140.Enforced() {
		test(t)
		return
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), FIPSOnly)
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("with %s: %v\n%s", FIPSOnly, err, out)
	}
}
