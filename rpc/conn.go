package rpc

import (
	"errors"
	"net"
)

// CloseWrite tells the peer of conn that no more data follows. It returns errors.ErrUnsupported if conn cannot.
func CloseWrite(conn net.Conn) error {
	half, ok := conn.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return half.CloseWrite()
}
