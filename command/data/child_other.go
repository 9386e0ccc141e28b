//go:build !unix

package data

import (
	"os/exec"
	"syscall"
)

// This system has no process groups. Only the program itself is killed, and without a grace
// period.

func useOwnProcessGroup(*exec.Cmd)            {}
func terminateGroup(cmd *exec.Cmd)            { _ = cmd.Process.Kill() }
func killGroup(cmd *exec.Cmd)                 { _ = cmd.Process.Kill() }
func waitForGroup(*exec.Cmd, <-chan struct{}) {}

// On this system, signals do not end processes.

func killedBy(*exec.ExitError) syscall.Signal { return 0 }
