package netio_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"lictor/internal/netio"
)

func tcpPair(t testing.TB) (near, far *net.TCPConn) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	near, dialErr := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	if dialErr != nil {
		t.Fatal(dialErr)
	}
	t.Cleanup(func() { near.Close() })
	if far, err = ln.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { far.Close() })
	return near, far
}

func TestDirectEndsLikeAPlainConnection(t *testing.T) {
	past := time.Unix(1, 0)
	reset := func(far *net.TCPConn) { far.SetLinger(0); far.Close() }
	read := func(c net.Conn) (int, error) { return c.Read(make([]byte, 8)) }
	// fill writes more than the socket's buffers take. It calls interrupt when the peer has received something.
	fill := func(c net.Conn, far *net.TCPConn, interrupt func()) (int, error) {
		go func() { read(far); interrupt() }()
		n, err := c.Write(make([]byte, 64<<20))
		return min(n, 1), err
	}
	for name, run := range map[string]func(c net.Conn, far *net.TCPConn) (int, error){
		"short read":          func(c net.Conn, far *net.TCPConn) (int, error) { go far.Write([]byte("a")); return read(c) },
		"empty read":          func(c net.Conn, _ *net.TCPConn) (int, error) { return c.Read(nil) },
		"empty write":         func(c net.Conn, _ *net.TCPConn) (int, error) { return c.Write(nil) },
		"read to the end":     func(c net.Conn, far *net.TCPConn) (int, error) { go far.Close(); return read(c) },
		"read and reset":      func(c net.Conn, far *net.TCPConn) (int, error) { go reset(far); return read(c) },
		"read and deadline":   func(c net.Conn, _ *net.TCPConn) (int, error) { go c.SetDeadline(past); return read(c) },
		"read and close":      func(c net.Conn, _ *net.TCPConn) (int, error) { go c.Close(); return read(c) },
		"write and deadline":  func(c net.Conn, far *net.TCPConn) (int, error) { return fill(c, far, func() { c.SetDeadline(past) }) },
		"write and close":     func(c net.Conn, far *net.TCPConn) (int, error) { return fill(c, far, func() { c.Close() }) },
		"write after a reset": func(c net.Conn, far *net.TCPConn) (int, error) { reset(far); read(c); return c.Write([]byte("a")) },
	} {
		t.Run(name, func(t *testing.T) {
			outcome := func(wrap func(net.Conn) net.Conn) string {
				near, far := tcpPair(t)
				n, err := run(wrap(near), far)
				text := fmt.Sprintf("%d bytes, %T: %[2]v, timeout: %t, closed: %t", n, err, errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, net.ErrClosed))
				return strings.Replace(text, fmt.Sprintf("%s->%s", near.LocalAddr(), near.RemoteAddr()), "near->far", 1)
			}
			if got, want := outcome(netio.Direct), outcome(func(c net.Conn) net.Conn { return c }); got != want {
				t.Errorf("got %s\nwant %s", got, want)
			}
		})
	}
}

func TestDirectKeepsAllBytesInOrder(t *testing.T) {
	near, far := tcpPair(t)
	source := rand.NewChaCha8([32]byte{})
	want := make([]byte, 16<<20)
	source.Read(want)
	go func() {
		conn, random := netio.Direct(near), rand.New(source)
		defer conn.Close()
		for rest := want; len(rest) > 0; {
			n, err := conn.Write(rest[:min(len(rest), random.IntN(2<<random.IntN(23)))])
			if err != nil {
				return
			}
			rest = rest[n:]
		}
	}()
	if got, err := io.ReadAll(netio.Direct(far)); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d bytes were sent, and %d other bytes have arrived: %v", len(want), len(got), err)
	}
}
