//go:build unix

package data

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"lictor/command/clitest"
)

// A reader of the output that is stuck, or has gone, does not keep lock from running its child,
// from stopping it, or from releasing the lock.
func TestLockWithoutAReader(t *testing.T) {
	t.Parallel()
	for _, reader := range []string{"stuck", "gone"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			f, fifo := serveKV(t), filepath.Join(t.TempDir(), "fifo")
			r, w, err := os.Pipe()
			if err != nil || syscall.Mkfifo(fifo, 0o600) != nil {
				t.Fatal("no pipes", err)
			}
			defer r.Close()
			defer w.Close()
			if reader == "gone" {
				r.Close()
			}
			for full := error(nil); full == nil && reader == "stuck"; {
				raw, _ := w.SyscallConn()
				_ = raw.Control(func(fd uintptr) { _, full = syscall.Write(int(fd), []byte{0}) })
			}
			cmd := exec.CommandContext(t.Context(), os.Args[0], "lock", "-verbose", "p", "echo $$ > "+fifo+"; sleep 600")
			cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), clitest.AsProgram+"=1", "LICTOR_HTTP_ADDR="+f.addr), w, w
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			pid := readPID(t, fifo)
			_ = cmd.Process.Signal(syscall.SIGTERM) // Wait says if it has ended before
			if err := cmd.Wait(); err != nil {
				t.Error(err)
			}
			isGone(t, pid)
			if keys, sessions := f.state(); len(keys) > 0 || len(sessions) > 0 {
				t.Errorf("left behind: %v %v", keys, sessions)
			}
		})
	}
}
