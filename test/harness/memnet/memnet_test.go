package memnet_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"lictor/test/harness/memnet"
)

func TestMessagesArriveInOrderOrNotAtAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay time.Duration
		near, far := memnet.Pipe(memnet.End{Delay: func(int) time.Duration { return delay }}, memnet.End{})
		for i, d := range []time.Duration{time.Second, 0, memnet.Never, 0} {
			delay = d
			near.Write([]byte{'a' + byte(i)})
		}
		near.Close()
		begin, b := time.Now(), make([]byte, 4)
		if n, err := far.Read(b); string(b[:n]) != "ab" || time.Since(begin) != time.Second {
			t.Errorf("got %q, %v after %s, want ab after 1s", b[:n], err, time.Since(begin))
		}
		far.SetReadDeadline(time.Now().Add(time.Hour))
		if n, err := far.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("after a lost message: %q, %v", b[:n], err)
		}
	})
}

func TestWritesBlockAtTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := memnet.Pipe(memnet.End{Window: 3}, memnet.End{})
		near.SetWriteDeadline(time.Now().Add(time.Second))
		if n, err := near.Write([]byte("abcde")); n != 3 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("wrote %d bytes, %v", n, err)
		}
		near.SetWriteDeadline(time.Time{})
		go func() { near.Write([]byte("defghij")); near.Close() }()
		if b, err := io.ReadAll(far); string(b) != "abcdefghij" || err != nil {
			t.Errorf("read %q, %v", b, err)
		}
		for _, want := range []error{nil, syscall.EPIPE} {
			if _, err := far.Write([]byte("x")); !errors.Is(err, want) {
				t.Errorf("a write to a closed peer: %v, want %v", err, want)
			}
		}
	})
}

func TestListenAndDial(t *testing.T) {
	var n memnet.Network
	ln, err := n.Listen(netip.MustParseAddrPort("10.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.Listen(ln.Addr().(*net.TCPAddr).AddrPort()); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("a second listener: %v", err)
	}
	from := netip.MustParseAddrPort("10.0.0.2:40000")
	go n.Dial(t.Context(), from, ln.Addr().String())
	if c, err := ln.Accept(); err != nil || c.RemoteAddr().String() != from.String() {
		t.Errorf("accepted %v, %v", c, err)
	}
	ln.Close()
	if _, err := n.Dial(t.Context(), from, ln.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after the listener is closed: %v", err)
	}
}
