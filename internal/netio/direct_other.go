//go:build !linux || race

package netio

import "net"

// Direct returns conn. Only Linux lets programs call the kernel directly, and the race detector must see reads and writes to know their order.
func Direct(conn net.Conn) net.Conn { return conn }
