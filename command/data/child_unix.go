//go:build unix

package data

import (
	"os/exec"
	"syscall"
	"time"
)

// useOwnProcessGroup puts the program and all processes that it starts into a new process group.
func useOwnProcessGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func terminateGroup(cmd *exec.Cmd) { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }

func killGroup(cmd *exec.Cmd) { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

// waitForGroup returns when all processes of the group have exited, or when timeout is closed.
func waitForGroup(cmd *exec.Cmd, timeout <-chan struct{}) {
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	for syscall.Kill(-cmd.Process.Pid, 0) == nil {
		select {
		case <-poll.C:
		case <-timeout:
			return
		}
	}
}

// killedBy returns the signal that ended a program, or 0 if none did.
func killedBy(exit *exec.ExitError) syscall.Signal {
	if ws, ok := exit.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		return ws.Signal()
	}
	return 0
}
