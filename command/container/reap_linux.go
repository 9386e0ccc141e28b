package container

import (
	"os"
	"os/signal"
	"runtime"

	"golang.org/x/sys/unix"
)

// Linux makes each orphan a child of the first thread of process 1. Unless that process waits for them, ended orphans use up the
// container's process IDs. But to wait for any child would take the exit status of a health check away from os/exec. So the first
// thread does nothing else than reap, and waits only for its own children. The processes that this program starts are children
// of other threads.
//
// The children of a thread that ends go to the first thread, too. So no goroutine may end while it is locked to its thread.

// init keeps the main goroutine on the first thread. Only an init function is sure to run there.
func init() {
	if os.Getpid() == 1 {
		runtime.LockOSThread()
	}
}

// WithReaper returns the result of main. In process 1, it reaps orphans meanwhile. It must be called by the main goroutine.
func WithReaper(main func() int) int {
	if unix.Gettid() != 1 {
		return main()
	}
	childEnded := make(chan os.Signal, 1)
	signal.Notify(childEnded, unix.SIGCHLD)
	defer signal.Stop(childEnded)
	status := make(chan int)
	go func() { status <- main() }()
	for {
		if pid, _ := unix.Wait4(-1, nil, unix.WNOHANG|unix.WNOTHREAD, nil); pid > 0 {
			continue // one signal may stand for several children
		}
		select {
		case <-childEnded:
		case s := <-status:
			return s
		}
	}
}
