package atomicfile_test

import (
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"

	"lictor/internal/atomicfile"
)

func TestWritePrepared(t *testing.T) {
	const root, user = 0, 4711
	for _, tt := range []struct {
		name, script string // root runs the script in a folder with the file run/f
		writer       int
		want         string
		exposed      bool
	}{
		{"folder of root", "chmod 666 run/f", user, "new", true},
		{"stale file of root", "chown 4711 run", user, "new", false},
		{"drop folder", "chmod 733 run", user, "new", false},
		{"mount point", "cp run/f g; mount --bind g run/f", root, "new", false},
		{"mount point in a read-only folder", "cp run/f g; mount --bind -r run run; mount --bind g run/f", root, "new", false},
		{"file of another user", "chmod 1777 run; chmod 666 run/f; chown 4712 run/f", user, "older", true},
		{"symlink", "chmod 666 run/f; mv run/f g; ln -s ../g run/f", user, "older", true},
	} {
		dir := t.TempDir()
		t.Run(tt.name, func(t *testing.T) {
			runtime.LockOSThread() // for good: the thread gets its own mounts, working directory and user
			if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
				t.Skip("needs root: ", err)
			}
			if err := os.Chdir(dir); err != nil {
				t.Fatal(err)
			}
			const prepare = "mount --make-rprivate /; umask 022; chmod 755 .; mkdir run; printf older >run/f; "
			if out, err := exec.Command("sh", "-ec", prepare+tt.script).CombinedOutput(); err != nil {
				t.Skipf("cannot prepare the file: %s%v", out, err)
			}
			if err := syscall.Setfsuid(tt.writer); err != nil {
				t.Fatal(err)
			}
			err := atomicfile.WritePrepared("run/f", []byte("new"), 0o600)
			if got, _ := os.ReadFile("run/f"); string(got) != tt.want || (err == nil) != (tt.want == "new") {
				t.Errorf("the file has %q, want %q: %v", got, tt.want, err)
			}
			if got := atomicfile.IsExposed("run/f"); got != tt.exposed {
				t.Errorf("exposed: %t", got)
			}
		})
	}
}
