package peercred

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Linux reports the peer's user only for unix sockets. For a TCP connection within this machine, the caller's end is a socket
// in the same kernel, so this file looks up the owner of that socket. Its local address is callerAddr, and its remote address
// is agentAddr.

// haveUnixPeers says whether this system tells the user at the other end of a unix socket.
const haveUnixPeers = true

// socketPeer returns the user at the other end of a unix socket, and that user's groups.
func socketPeer(fd int) (uid uint32, groups []uint32, err error) {
	cred, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, nil, err
	}
	return cred.Uid, append(supplementaryGroups(fd), cred.Gid), nil
}

// supplementaryGroups returns the supplementary groups of the other end of a unix socket. It returns nil if the kernel does not tell
// them, as before Linux 4.13. Package unix has no function for an option whose value is a list.
func supplementaryGroups(fd int) []uint32 {
	const gidSize = 4
	for groups := make([]uint32, 32); ; {
		size := uint32(len(groups) * gidSize)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&size)), 0)
		count := int(size / gidSize)
		switch {
		case errno == 0:
			return groups[:count]
		case errno == unix.ERANGE && count > len(groups):
			groups = make([]uint32, count)
		default:
			return nil
		}
	}
}

// errNotEstablished is returned if the caller's socket is not connected any more. The
// kernel lists a closed socket without an inode and as owned by root. So a caller that
// closes its socket right after sending must not be mistaken for root.
var errNotEstablished = errors.New("the caller has closed its end of the connection")

// maxTableReads limits the attempts to find a socket in /proc/net. One read is not enough: if the table changes while it is
// read, a socket may be missing from the output.
const maxTableReads = 3

// socketOwner returns the user who owns the caller's TCP socket. It asks over netlink for this one socket. If that request
// fails, it reads the table of all sockets, which takes longer on a busy machine.
func socketOwner(callerAddr, agentAddr netip.AddrPort) (uint32, error) {
	uid, diagErr := diagOwner(callerAddr, agentAddr)
	if diagErr == nil || errors.Is(diagErr, errNotEstablished) {
		return uid, diagErr
	}
	var err error
	for range maxTableReads {
		if uid, err = procOwner(callerAddr, agentAddr); err == nil {
			return uid, nil
		}
	}
	return 0, fmt.Errorf("%w (%w)", err, diagErr)
}

// procOwner is like diagOwner, but searches the socket tables in /proc/net.
func procOwner(callerAddr, agentAddr netip.AddrPort) (uint32, error) {
	tables := []string{"/proc/net/tcp6"} // an IPv6 socket may hold an IPv4 connection
	if callerAddr.Addr().Unmap().Is4() {
		tables = []string{"/proc/net/tcp", "/proc/net/tcp6"}
	}
	err := errNotEstablished
	for _, file := range tables {
		isIPv6Table := strings.HasSuffix(file, "6")
		f, openErr := os.Open(file)
		if openErr != nil {
			if !errors.Is(openErr, fs.ErrNotExist) { // a missing table is no error: the kernel may have no IPv6
				err = openErr
			}
			continue
		}
		uid, ok, scanErr := scanProc(f, procAddr(callerAddr, isIPv6Table), procAddr(agentAddr, isIPv6Table))
		f.Close()
		if ok {
			return uid, nil
		}
		if scanErr != nil {
			err = scanErr
		}
	}
	return 0, err
}

// scanProc searches a socket table for the connected socket with these addresses, and returns its owner.
func scanProc(r io.Reader, callerAddr, agentAddr string) (uid uint32, ok bool, err error) {
	const localColumn, remoteColumn, stateColumn, uidColumn, inodeColumn = 1, 2, 3, 7, 9
	const established = "01"
	sc := bufio.NewScanner(r)
	for sc.Scan() {
		f := strings.Fields(sc.Text())
		if len(f) <= inodeColumn || f[localColumn] != callerAddr || f[remoteColumn] != agentAddr {
			continue
		}
		if isConnected := f[stateColumn] == established && f[inodeColumn] != "0"; !isConnected {
			continue
		}
		n, err := strconv.ParseUint(f[uidColumn], 10, 32)
		if err != nil {
			return 0, false, fmt.Errorf("user in socket table: %w", err)
		}
		return uint32(n), true, nil
	}
	return 0, false, sc.Err()
}

// procAddr formats an address like /proc/net/tcp does: words of 4 bytes in native byte
// order, then the port.
func procAddr(a netip.AddrPort, isIPv6Table bool) string {
	raw := a.Addr().Unmap().AsSlice()
	if isIPv6Table {
		ipv6 := a.Addr().As16() // maps an IPv4 address to ::ffff:a.b.c.d
		raw = ipv6[:]
	}
	var out []byte
	for i := 0; i < len(raw); i += 4 {
		out = binary.BigEndian.AppendUint32(out, binary.NativeEndian.Uint32(raw[i:]))
	}
	return fmt.Sprintf("%X:%04X", out, a.Port())
}
