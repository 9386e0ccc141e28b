//go:build !unix

package command

import "syscall"

// dieOf does nothing: on this system, signals do not end processes.
func dieOf(syscall.Signal) {}
