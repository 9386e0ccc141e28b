//go:build unix

package data

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/command/clitest"
)

// A terminal and a supervisor deal with process groups. The child can use the terminal only from the group of the command.
func TestChildSharesTheProcessGroup(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"lock p", "watch -type=key -key=k"} {
		for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
			t.Run(command+" "+signal.String(), func(t *testing.T) {
				if signal == syscall.SIGINT && runtime.GOOS != "linux" {
					t.Skip("the grandchild ignores SIGINT and loses its parent, and only Linux finds it then")
				}
				t.Parallel()
				f := serveKV(t)
				f.put(&api.KVPair{Key: "k"})
				line, grandchild := withGrandchild(t)
				cmd := exec.CommandContext(t.Context(), os.Args[0], append(strings.Fields(command), line)...)
				cmd.Env = append(os.Environ(), clitest.AsProgram+"=1", "LICTOR_HTTP_ADDR="+f.addr)
				cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
				if err := cmd.Start(); err != nil {
					t.Fatal(err)
				}
				pid := grandchild()
				if group, err := syscall.Getpgid(pid); group != cmd.Process.Pid {
					t.Errorf("the grandchild is in the group %d, want %d: %v", group, cmd.Process.Pid, err)
					_ = syscall.Kill(pid, syscall.SIGKILL)
				}
				_ = syscall.Kill(-cmd.Process.Pid, signal)
				if err := cmd.Wait(); err != nil && signal != syscall.SIGKILL {
					t.Error(err)
				}
				isGone(t, pid)
			})
		}
	}
}

func TestWhichProcessesStopWithTheChild(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("needs the environment of other processes")
	}
	for line, stops := range map[string]bool{
		"%s; true":                true,
		"env -i %s; true":         true,
		"(%s &); exec sleep 1000": true,
		"setsid %s; true":         false,
	} {
		t.Run(line, func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath("setsid"); err != nil && strings.HasPrefix(line, "setsid") {
				t.Skip(err)
			}
			fifo := filepath.Join(t.TempDir(), "fifo")
			if err := syscall.Mkfifo(fifo, 0o600); err != nil {
				t.Fatal(err)
			}
			c := child{args: []string{"/bin/sh", "-c", fmt.Sprintf(line, `/bin/sh -c 'echo $$ >"$0"; exec sleep 1000' "$0"`), fifo}}
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- c.run(ctx, &cli.Environment{Stdout: os.Stdout, Stderr: os.Stderr}) }()
			pid := readPID(t, fifo)
			cancel()
			<-done
			if stops {
				isGone(t, pid)
			} else if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
				t.Errorf("the daemon is gone: %v", err)
			}
		})
	}
}
