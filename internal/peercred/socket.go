package peercred

import (
	"fmt"
	"net"
	"slices"
)

// SocketOwners has the user and the group to which the operator has given the agent's unix sockets. The zero value has neither.
type SocketOwners struct {
	User, Group *uint32 // nil if there is none
}

// Identify is like the function Identify. On a unix socket, it also makes o.User an operator, and finds the members of o.Group.
//
// A caller that can connect need not be in the group, because the mode of the socket may let everybody in.
func (o SocketOwners) Identify(conn net.Conn) User {
	c, isSocket := conn.(*net.UnixConn)
	if !isSocket {
		return userOf(tcpPeer(conn))
	}
	if !haveUnixPeers {
		// This system does not tell the user. The permissions of the socket file have already let the caller in.
		return User{Operator: true, Socket: true, Name: "user of the socket"}
	}
	uid, groups, err := unixPeer(c)
	user := userOf(uid, err)
	user.Socket = true
	if err == nil {
		ownsSocket := o.User != nil && *o.User == uid
		user.Operator = user.Operator || ownsSocket
		user.InSocketGroup = o.Group != nil && slices.Contains(groups, *o.Group)
	}
	return user
}

// unixPeer returns the user and the groups that the other end had when it connected.
func unixPeer(c *net.UnixConn) (uid uint32, groups []uint32, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, nil, err
	}
	if ctlErr := raw.Control(func(fd uintptr) { uid, groups, err = socketPeer(int(fd)) }); ctlErr != nil {
		return 0, nil, ctlErr
	}
	if err != nil {
		return 0, nil, fmt.Errorf("read peer credentials: %w", err)
	}
	return uid, groups, nil
}
