//go:build unix

package script

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"syscall"
)

// Shell returns the arguments that run a line in the shell of the system.
func Shell(line string) []string { return []string{cmp.Or(os.Getenv("SHELL"), "/bin/sh"), "-c", line} }

// tree is a program with the processes that it started. On Unix that is its process
// group.
type tree struct{ cmd *exec.Cmd }

func newTree(cmd *exec.Cmd) tree {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return tree{cmd}
}

func (tree) started() {}
func (tree) close()   {}

// kill kills the process group. If the program has ended already, kill spares its jobs and returns os.ErrProcessDone.
func (t tree) kill() error {
	if err := t.cmd.Process.Signal(syscall.Signal(0)); errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return syscall.Kill(-t.cmd.Process.Pid, syscall.SIGKILL)
}
