package peercred

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// patience bounds every wait; no test passes by waiting it out.
const patience = 20 * time.Second

// Both ways to ask the kernel give the same answer. Neither reports a closed socket as
// owned by root, although the kernel lists it that way.
func TestSocketOwner(t *testing.T) {
	t.Parallel()
	ways := map[string]func(self, peer netip.AddrPort) (uint32, error){
		"netlink": diagOwner, "proc": procOwner, "both": socketOwner,
	}
	for _, dst := range []string{"127.0.0.1", "::1"} {
		for _, network := range []string{"tcp", "tcp4", "tcp6"} { // "tcp" listens for both in one socket
			required := dst == "127.0.0.1" && network != "tcp6" // a machine may lack IPv6
			ln, err := net.Listen(network, ":0")
			if err != nil && required {
				t.Fatal(err)
			}
			if err != nil {
				t.Logf("%s: %v", network, err)
				continue
			}
			defer ln.Close()
			_, port, err := net.SplitHostPort(ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			client, err := net.Dial("tcp", net.JoinHostPort(dst, port))
			if err != nil && required {
				t.Fatal(err)
			}
			if err != nil {
				continue // the listener is of the other family
			}
			defer client.Close()
			server, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer server.Close()
			remote, local := server.RemoteAddr().(*net.TCPAddr).AddrPort(), server.LocalAddr().(*net.TCPAddr).AddrPort()

			for name, owner := range ways {
				if uid, err := owner(remote, local); err != nil || uid != uint32(os.Geteuid()) {
					t.Errorf("%s over %s, %s: user %d, %v", dst, network, name, uid, err)
				}
				if uid, err := owner(remote, netip.AddrPortFrom(local.Addr(), local.Port()^1)); err == nil {
					t.Errorf("%s over %s, %s: no such connection, and yet user %d", dst, network, name, uid)
				}
			}
			client.Close()
			if err := server.SetReadDeadline(time.Now().Add(patience)); err != nil {
				t.Fatal(err)
			}
			if _, err := server.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatal(err)
			}
			for name, owner := range ways {
				if uid, err := owner(remote, local); !errors.Is(err, errNotEstablished) {
					t.Errorf("%s over %s, %s: closed, and yet user %d, %v", dst, network, name, uid, err)
				}
			}
		}
	}
}

// A client may hold an IPv4 connection in an IPv6 socket, as those in Java do.
func TestOwnerOfAMappedSocket(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Skip("no IPv6 here:", err)
	}
	defer unix.Close(fd)
	to := ln.Addr().(*net.TCPAddr).AddrPort()
	if err := unix.Connect(fd, &unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()}); err != nil {
		t.Skip("no IPv4 in IPv6 sockets here:", err)
	}
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if user := Identify(conn); !user.Operator {
		t.Errorf("our own connection is that of %+v", user)
	}
}

// A caller that sends and closes at once must not be taken for root, although the kernel
// lists the closed socket as owned by root.
func TestClosedSocketHasNoOwner(t *testing.T) {
	t.Parallel()
	const table = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 0100007F:20D0 06 00000000:00000000 03:00000000 00000000     0        0 0 3 0
   1: 0100007F:1F91 0100007F:20D0 01 00000000:00000000 00:00000000 00000000  1000        0 77 1 0
   2: 0100007F:1F92 0100007F:20D0 01 00000000:00000000 00:00000000 00000000     0        0 0 1 0
`
	for _, tt := range []struct {
		self string
		uid  uint32
		ok   bool
	}{{"0100007F:1F90", 0, false}, {"0100007F:1F91", 1000, true}, {"0100007F:1F92", 0, false}, {"0100007F:1F93", 0, false}} {
		uid, ok, err := scanProc(strings.NewReader(table), tt.self, "0100007F:20D0")
		if err != nil || uid != tt.uid || ok != tt.ok {
			t.Errorf("%s: %d, %t, %v", tt.self, uid, ok, err)
		}
	}
}
