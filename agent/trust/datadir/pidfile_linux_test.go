package datadir

import (
	"errors"
	"os"
	"runtime"
	"syscall"
	"testing"
)

func TestPidFileThatCannotBeRemovedIsEmptied(t *testing.T) {
	const user = 4711
	dir := t.TempDir()
	t.Run("in a folder of root", func(t *testing.T) {
		runtime.LockOSThread() // for good: the thread gets its own working directory and user
		if os.Geteuid() != 0 || syscall.Unshare(syscall.CLONE_FS) != nil {
			t.Skip("needs root")
		}
		err := errors.Join(os.Chdir(dir), os.Chmod(dir, 0o755), os.WriteFile("pid", nil, 0o644), os.Chmod("pid", 0o666),
			syscall.Setfsuid(user), WritePidFile("pid"))
		if got, _ := os.ReadFile("pid"); err != nil || string(got) != pidLine() {
			t.Fatalf("the file has %q: %v", got, err)
		}
		RemovePidFile("pid")
		if got, err := os.ReadFile("pid"); err != nil || len(got) > 0 {
			t.Errorf("the file has %q: %v", got, err)
		}
	})
}
