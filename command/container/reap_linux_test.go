package container

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness/expect"
)

func TestMain(m *testing.M) { os.Exit(WithReaper(m.Run)) }

// The test runs itself as process 1 of a namespace. Each of its commands leaves an orphan, and must still get its own status.
func TestReapsOnlyOrphans(t *testing.T) {
	if os.Getpid() != 1 {
		var output strings.Builder
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
		cmd.Stdout, cmd.Stderr = &output, &output
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID}
		if err := cmd.Start(); err != nil {
			t.Skipf("this machine permits no namespaces: %v", err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatalf("%v\n%s", err, &output)
		}
		return
	}
	for range 50 {
		cmd := exec.Command("sh", "-c", "sleep 0 & echo $!; exit 7")
		output, err := cmd.Output()
		orphan, parseErr := strconv.Atoi(strings.TrimSpace(string(output)))
		if parseErr != nil || cmd.ProcessState.ExitCode() != 7 {
			t.Fatalf("the command printed %q, and ended with: %v", output, err)
		}
		// A zombie still accepts signals.
		expect.Eventually(t, "the orphan is reaped", func() bool { return syscall.Kill(orphan, 0) != nil })
	}
}
