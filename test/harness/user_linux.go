package harness

import (
	"context"
	"net"
	"net/http"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Client returns an HTTP client on the agent's own machine whose connections belong
// to a user. It needs root.
func (a *Agent) Client(uid int) *http.Client { return a.ClientFrom(uid, "") }

// ClientFrom is like Client, with a source address for TCP connections. If source is "", the kernel chooses one.
func (a *Agent) ClientFrom(uid int, source string) *http.Client {
	dialer := &net.Dialer{Control: func(_, _ string, conn syscall.RawConn) (err error) {
		if ctlErr := conn.Control(func(fd uintptr) { err = unix.Fchown(int(fd), uid, -1) }); ctlErr != nil {
			return ctlErr
		}
		return err
	}}
	if source != "" {
		dialer.LocalAddr = &net.TCPAddr{IP: net.ParseIP(source)}
	}
	return &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if a.link.Namespace == "" {
			return dialer.DialContext(ctx, network, addr)
		}
		var conn net.Conn
		err := InNamespace(a.link.Namespace, func() (err error) {
			conn, err = dialer.DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}}}
}

// InNamespace calls f in a network namespace. The sockets that f opens stay in that namespace, but goroutines that it starts are outside.
func InNamespace(space string, f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // and never unlocked: the thread ends with the goroutine
		err := enter(space)
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// enter puts the calling thread into a network namespace.
func enter(space string) error {
	fd, err := unix.Open("/var/run/netns/"+space, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.Setns(fd, unix.CLONE_NEWNET)
}
