package peercred

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// tcpEstablished is the kernel's number for the state of a connected socket. Only such a socket shows its real owner: the
// kernel lists a closed socket as owned by root.
const tcpEstablished = 1

// Sizes and offsets in the structs of sock_diag(7), in bytes.
const (
	diagReqLen  = 56 // size of inet_diag_req_v2
	addrsLen    = 36 // size of the ports and addresses in inet_diag_sockid, without interface and cookie
	diagMsgLen  = 72 // size of inet_diag_msg
	diagUID     = 64 // offset of the user ID in inet_diag_msg
	diagInode   = 68 // offset of the inode in inet_diag_msg
	diagMsgSock = 4  // offset of inet_diag_sockid in inet_diag_msg
)

// diagOwner returns the ID of the user who owns the caller's end of a TCP connection to the agent. It asks the kernel over
// netlink; see sock_diag(7).
func diagOwner(callerAddr, agentAddr netip.AddrPort) (uint32, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, fmt.Errorf("open netlink socket: %w", err)
	}
	defer unix.Close(fd)
	// The kernel answers at once or never.
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 1}); err != nil {
		return 0, fmt.Errorf("netlink: %w", err)
	}
	req := diagRequest(callerAddr, agentAddr)
	if err := unix.Sendto(fd, req, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, fmt.Errorf("ask netlink: %w", err)
	}
	buf := make([]byte, 4096)
	n, sender, err := unix.Recvfrom(fd, buf, 0)
	if err != nil {
		return 0, fmt.Errorf("read netlink: %w", err)
	}
	if nl, ok := sender.(*unix.SockaddrNetlink); !ok || nl.Pid != 0 {
		return 0, errors.New("netlink: the answer is not the kernel's")
	}
	return parseDiag(buf[:n], callerAddr, agentAddr)
}

// diagRequest returns the netlink message that asks for the TCP socket with the local address callerAddr and the remote address
// agentAddr.
func diagRequest(callerAddr, agentAddr netip.AddrPort) []byte {
	b := make([]byte, 0, unix.NLMSG_HDRLEN+diagReqLen)
	ne := binary.NativeEndian
	b = ne.AppendUint32(b, unix.NLMSG_HDRLEN+diagReqLen)
	b = ne.AppendUint16(b, unix.SOCK_DIAG_BY_FAMILY)
	b = ne.AppendUint16(b, unix.NLM_F_REQUEST)
	b = ne.AppendUint32(b, 1) // sequence
	b = ne.AppendUint32(b, 0) // port id: the kernel
	family := byte(unix.AF_INET6)
	if callerAddr.Addr().Unmap().Is4() {
		family = unix.AF_INET
	}
	b = append(b, family, unix.IPPROTO_TCP, 0, 0)
	b = ne.AppendUint32(b, 1<<tcpEstablished)
	b = append(b, diagAddrs(family, callerAddr, agentAddr)...)
	b = ne.AppendUint32(b, 0)                           // any interface
	return append(b, slices.Repeat([]byte{0xff}, 8)...) // no cookie
}

// diagAddrs returns the ports and addresses of a socket, as the kernel reports them for a
// socket of this family. An IPv6 socket may have IPv4 addresses.
func diagAddrs(family byte, callerAddr, agentAddr netip.AddrPort) []byte {
	b := binary.BigEndian.AppendUint16(make([]byte, 0, addrsLen), callerAddr.Port())
	b = binary.BigEndian.AppendUint16(b, agentAddr.Port())
	for _, a := range []netip.Addr{callerAddr.Addr(), agentAddr.Addr()} {
		raw := a.As16()
		if family == unix.AF_INET {
			raw = [16]byte{}
			copy(raw[:], a.Unmap().AsSlice())
		}
		b = append(b, raw[:]...)
	}
	return b
}

// parseDiag returns the owner of the socket from the kernel's answer.
func parseDiag(b []byte, callerAddr, agentAddr netip.AddrPort) (uint32, error) {
	if len(b) < unix.NLMSG_HDRLEN+4 {
		return 0, errors.New("netlink: the answer is cut short")
	}
	body := b[unix.NLMSG_HDRLEN:]
	switch kind := binary.NativeEndian.Uint16(b[4:]); kind {
	case unix.SOCK_DIAG_BY_FAMILY:
	case unix.NLMSG_ERROR:
		errno := unix.Errno(-int32(binary.NativeEndian.Uint32(body)))
		return 0, fmt.Errorf("netlink: %w", errno)
	default:
		return 0, fmt.Errorf("netlink: an answer of unknown type %d", kind)
	}
	if len(body) < diagMsgLen {
		return 0, errors.New("netlink: the answer is cut short")
	}
	family, state := body[0], body[1]
	// If no socket matches exactly, the kernel answers with a listening socket.
	if string(body[diagMsgSock:][:addrsLen]) != string(diagAddrs(family, callerAddr, agentAddr)) {
		return 0, errNotEstablished
	}
	isClosed := state != tcpEstablished || binary.NativeEndian.Uint32(body[diagInode:]) == 0
	if isClosed {
		return 0, errNotEstablished
	}
	return binary.NativeEndian.Uint32(body[diagUID:]), nil
}
