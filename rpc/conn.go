package rpc

import (
	"errors"
	"io"
	"net"
	"time"
)

// CloseWrite tells the peer of conn that no more data follows. It returns errors.ErrUnsupported if conn cannot.
func CloseWrite(conn net.Conn) error {
	half, ok := conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}

// lingerTime and lingerBytes limit how much linger reads.
const (
	lingerTime  = 500 * time.Millisecond
	lingerBytes = 64 << 10
)

// linger discards what a refused peer still sends, before the connection is closed. Closing a socket with unread bytes resets
// the connection. The reset could arrive before the TLS alert that tells the peer why it was refused.
func linger(raw net.Conn) {
	if CloseWrite(raw) != nil {
		return
	}
	raw.SetDeadline(time.Now().Add(lingerTime))
	io.CopyN(io.Discard, raw, lingerBytes)
}
