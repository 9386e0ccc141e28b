// Package peercred tells which user of this machine is at the other end of a connection.
// The agent uses it to allow some requests only to its operators: root, and the user that
// the agent runs as.
//
// The kernel gives the answer, which costs a few system calls. The root user of a container that
// shares the machine's network cannot be told apart from the machine's root.
package peercred

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"lictor/internal/netio"
)

var (
	// ErrRemotePeer is User.Unknown for a connection from another machine.
	ErrRemotePeer = errors.New("the connection is not from this machine")
	// ErrNoLookup is User.Unknown for a TCP connection on a system other than Linux.
	ErrNoLookup = errors.New("this system does not tell who is at the other end of a loopback connection")
)

// User is the user at the other end of a connection.
type User struct {
	Operator      bool   // root, the agent's own user, or SocketOwners.User
	InSocketGroup bool   // a member of SocketOwners.Group
	Socket        bool   // the connection came over a unix socket
	Name          string // for log lines and refusals
	Unknown       error  // why the user is not known; nil if it is
}

// Identify returns the user at the other end of conn. If the user cannot be determined,
// it is not an operator, and Unknown has the reason.
func Identify(conn net.Conn) User { return SocketOwners{}.Identify(conn) }

// userOf returns the user for the result of a lookup.
func userOf(uid uint32, err error) User {
	if err != nil {
		return User{Name: "unknown user", Unknown: err}
	}
	agentUID := int64(os.Geteuid()) // -1 on systems where users have no numeric IDs
	return User{Operator: uid == 0 || int64(uid) == agentUID, Name: fmt.Sprintf("user %d", uid)}
}

func tcpPeer(conn net.Conn) (uint32, error) {
	c, isTCP := conn.(netio.TCPConn)
	if !isTCP {
		return 0, fmt.Errorf("a %T has no user", conn)
	}
	local, _ := c.LocalAddr().(*net.TCPAddr)
	remote, _ := c.RemoteAddr().(*net.TCPAddr)
	if local == nil || remote == nil {
		return 0, errors.New("the connection is closed")
	}
	if !onThisMachine(remote.AddrPort().Addr().Unmap()) {
		return 0, ErrRemotePeer
	}
	// The caller's socket has the two addresses the other way round.
	return socketOwner(remote.AddrPort(), local.AddrPort())
}

// onThisMachine reports whether addr is an address of this machine. It also returns true if the interfaces cannot be listed,
// so that the caller's user is still looked up.
func onThisMachine(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return true
	}
	interfaceAddrs, err := net.InterfaceAddrs()
	if err != nil {
		return true
	}
	for _, o := range interfaceAddrs {
		if n, ok := o.(*net.IPNet); ok && n.IP.Equal(addr.AsSlice()) {
			return true
		}
	}
	// A local route can give this machine an address that no interface has. Clouds do
	// this for load balancers. The kernel uses such an address as the source of packets
	// to the same address, so see which source it chooses. Connecting a UDP socket sends
	// nothing.
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 9)))
	if err != nil {
		return false
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).IP.Equal(addr.AsSlice())
}
