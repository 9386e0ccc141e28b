package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"
)

// Clocks starts agents whose clock is wrong.
type Clocks struct{ program string }

// WrongClocks builds the program for agents with a wrong clock. It skips t where the clock of one process
// cannot be changed. If the folder in LICTOR_TEST_BIN contains that program, as built from another commit, that one is used.
func WrongClocks(t testing.TB) *Clocks {
	t.Helper()
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("test/harness/wrongclock can change the clock of a process only on linux/amd64")
	}
	if dir := os.Getenv("LICTOR_TEST_BIN"); dir != "" {
		if program, err := exec.LookPath(filepath.Join(dir, "wrongclock")); err == nil {
			return &Clocks{program: program}
		}
	}
	c := &Clocks{program: filepath.Join(t.TempDir(), "wrongclock")}
	args := []string{"build", "-o", c.program}
	if Race { // nothing but the link is new then
		args = append(args, "-race")
	}
	if out, err := exec.Command("go", append(args, "lictor/test/harness/wrongclock")...).CombinedOutput(); err != nil {
		t.Fatalf("build wrongclock: %v\n%s", err, out)
	}
	return c
}

// Set lets the clock of an agent be off by a difference from its next start on. A positive one is ahead.
func (c *Clocks) Set(a *Agent, off time.Duration) { a.Wrap(c.program, off.String()) }
