package socket

import (
	"net"

	"golang.org/x/sys/unix"

	"lictor/internal/netio"
)

// RetransmitSteadily turns on linear timeouts for thin TCP streams: while few packets are in flight, the kernel retransmits a
// lost packet six times before it begins exponential backoff. Otherwise three losses in a row would stall a connection for
// longer than an election timeout, and the peer would seem to be gone.
func RetransmitSteadily(conn net.Conn) {
	// The error is ignored, because the connection also works without the option.
	withSocket(conn, func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1) })
}

// PeerHasClosed reports whether the other end has closed a TCP connection, even if its last bytes have not been read yet.
func PeerHasClosed(conn net.Conn) (closed bool) {
	withSocket(conn, func(fd int) {
		events := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		n, _ := unix.Poll(events, 0)
		closed = n > 0
	})
	return closed
}

// withSocket calls use with the file descriptor of conn, if that is an open TCP connection.
func withSocket(conn net.Conn, use func(fd int)) {
	tcp, ok := conn.(netio.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { use(int(fd)) }) // it fails only if the connection is closed
	}
}
