// Package netio accepts connections in spite of temporary failures, such as a lack of file descriptors (Accept), and reads and writes them
// without waking other threads (Direct).
package netio

import (
	"net"
	"syscall"
)

// TCPConn is a *net.TCPConn, or what Direct returns for one.
type TCPConn interface {
	net.Conn
	syscall.Conn
	SetLinger(seconds int) error
}
