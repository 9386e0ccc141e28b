//go:build !linux

package rpc

import "net"

// retransmitSteadily does nothing: only Linux has an option for that.
func retransmitSteadily(net.Conn) {}
