package data

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/command/clitest"
)

func newFIFO(t *testing.T) string {
	t.Helper()
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	return fifo
}

func TestChildCleansUpAfterASignalForTheGroup(t *testing.T) {
	t.Parallel()
	const script = `trap 'echo begin; sleep .3 && echo end; exit' INT TERM; echo $$ >"$0"; while :; do sleep .1; done`
	for signal, command := range map[syscall.Signal]string{
		syscall.SIGTERM: "lock -shell=false p", syscall.SIGINT: "watch -shell=false -type=key -key=k",
	} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			f, fifo := serveKV(t), newFIFO(t)
			f.put(&api.KVPair{Key: "k"})
			var out strings.Builder
			cmd := exec.CommandContext(t.Context(), os.Args[0], append(strings.Fields(command), "/bin/sh", "-c", script, fifo)...)
			cmd.Env, cmd.Stdout = append(os.Environ(), clitest.AsProgram+"=1", "LICTOR_HTTP_ADDR="+f.addr), &out
			cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			readPID(t, fifo)
			_ = syscall.Kill(-cmd.Process.Pid, signal)
			if err := cmd.Wait(); err != nil || out.String() != "begin\nend\n" {
				t.Errorf("it ended with %v and %q", err, &out)
			}
		})
	}
}

// This test does not run in parallel, because its many processes would slow down the searches of other tests.
func TestProcessesThatStartDuringTheKillDoNotSurvive(t *testing.T) {
	// Each job waits for the end of its input, which comes after the kill.
	const script = `trap '' TERM; exec 3<&0; i=0; while [ $((i += 1)) -le 100 ]; do
		{ read -r line <&3; echo survivor; } &
		if [ $i = 10 ]; then echo $$ >"$0"; fi
	done; wait`
	pipe := func() (r, w *os.File) {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })
		return r, w
	}
	stdin, input := pipe()
	output, stdout := pipe()
	fifo := newFIFO(t)
	ctx, kill := context.WithCancel(t.Context())
	c := child{args: []string{"/bin/sh", "-c", script, fifo}, stdin: stdin, killCtx: ctx}
	go func() {
		_ = c.run(ctx, &cli.Environment{Stdout: stdout, Stderr: os.Stderr})
		input.Close()
		stdout.Close()
	}()
	readPID(t, fifo)
	kill()
	if got, err := io.ReadAll(output); len(got) > 0 || err != nil {
		t.Errorf("%d jobs have survived: %v", strings.Count(string(got), "\n"), err)
	}
}
