//go:build !linux

package rpc

import "net"

// retransmitSteadily does nothing: only Linux has an option for that.
func retransmitSteadily(net.Conn) {}

// peerHasClosed cannot tell on this system.
func peerHasClosed(net.Conn) bool { return false }
