//go:build unix

package command

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// dieOf ends this process with the signal s. It returns if that is not possible: the signal is ignored, or the process is
// PID 1 of a container, which cannot kill itself with a signal.
func dieOf(s syscall.Signal) {
	if os.Getpid() == 1 {
		return
	}
	signal.Reset(s)
	if !signal.Ignored(s) && syscall.Kill(os.Getpid(), s) == nil {
		time.Sleep(time.Second) // the signal may be delivered to another thread
	}
}
