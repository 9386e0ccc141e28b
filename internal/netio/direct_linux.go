//go:build !race

package netio

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// Direct returns a connection that behaves like conn, and needs less CPU for short messages. It has all methods of a *net.TCPConn. If conn
// is not one, Direct returns it as it is.
//
// Package net tells the scheduler about each read and write, as if the call could block. In a process that was idle, that wakes the
// runtime's monitor thread, which then polls every 20 µs until the process is idle again. An agent is idle between most requests, so it
// pays for that with each of them. But Go's sockets never block, so Direct calls the kernel without telling the scheduler. Waits,
// deadlines and Close remain the work of package net.
func Direct(conn net.Conn) net.Conn {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return conn
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return conn
	}
	return &directConn{tcp, raw}
}

type directConn struct {
	*net.TCPConn
	raw syscall.RawConn
}

// transfer is the progress of one read or write.
type transfer struct {
	buffer []byte
	done   int
	errno  syscall.Errno
}

// call makes one system call for the rest of the buffer, which must not be empty.
func (t *transfer) call(trap, fd uintptr) {
	rest := t.buffer[t.done:]
	var n uintptr
	for t.errno = syscall.EINTR; t.errno == syscall.EINTR; {
		n, _, t.errno = syscall.RawSyscall(trap, fd, uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)))
	}
	if t.errno == 0 {
		t.done += int(n)
	}
}

// read and write return false to wait for the socket.

func (t *transfer) read(fd uintptr) bool {
	t.call(syscall.SYS_READ, fd)
	return t.errno != syscall.EAGAIN
}

func (t *transfer) write(fd uintptr) bool {
	for t.errno = 0; t.errno == 0 && t.done < len(t.buffer); {
		t.call(syscall.SYS_WRITE, fd)
	}
	return t.errno != syscall.EAGAIN
}

func (c *directConn) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return c.TCPConn.Read(p)
	}
	t := transfer{buffer: p}
	err := c.raw.Read(t.read)
	if err = c.opError("read", err, t.errno); err == nil && t.done == 0 {
		return 0, io.EOF
	}
	return t.done, err
}

func (c *directConn) Write(p []byte) (int, error) {
	t := transfer{buffer: p}
	err := c.raw.Write(t.write)
	return t.done, c.opError("write", err, t.errno)
}

// opError returns the error that package net would return, or nil. waitErr is the error of the syscall.RawConn.
func (c *directConn) opError(op string, waitErr error, errno syscall.Errno) error {
	switch {
	case waitErr != nil:
		if e, ok := errors.AsType[*net.OpError](waitErr); ok {
			e.Op = op // in place of "raw-read" or "raw-write"
		}
		return waitErr
	case errno != 0:
		return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, errno)}
	}
	return nil
}
