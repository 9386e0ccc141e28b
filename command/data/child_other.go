//go:build !unix

package data

import (
	"os/exec"
	"syscall"
)

// family is only the program itself. This system has no signals, so the program is killed without a grace period.
type family struct{ cmd *exec.Cmd }

func newFamily(cmd *exec.Cmd) *family { return &family{cmd} }

func (f *family) signal(syscall.Signal) { _ = f.cmd.Process.Kill() }
func (f *family) isRunning() bool       { return false }
func (f *family) findDescendants()      {}

func startWitness() func() bool { return func() bool { return false } }
