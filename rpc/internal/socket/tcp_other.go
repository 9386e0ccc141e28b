//go:build !linux

package socket

import "net"

// RetransmitSteadily does nothing: only Linux has an option for that.
func RetransmitSteadily(net.Conn) {}

// PeerHasClosed cannot tell on this system.
func PeerHasClosed(net.Conn) bool { return false }
