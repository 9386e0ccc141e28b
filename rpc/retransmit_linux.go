package rpc

import (
	"net"

	"golang.org/x/sys/unix"
)

// retransmitSteadily turns on linear timeouts for thin TCP streams: while few packets are in flight, the kernel retransmits a
// lost packet six times before it begins exponential backoff. Otherwise three losses in a row would stall a connection for
// longer than an election timeout, and the peer would seem to be gone.
func retransmitSteadily(conn net.Conn) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := tcp.SyscallConn(); err == nil {
		// The error is ignored, because the connection also works without the option.
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1) })
	}
}
