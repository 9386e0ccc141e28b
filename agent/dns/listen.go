package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"lictor/internal/limit/connlimit"
)

// Listener has the UDP and the TCP socket of one address.
type Listener struct {
	udp *net.UDPConn
	tcp net.Listener
	// wildcard means that the UDP socket listens on all addresses of this machine. An
	// answer then has to be sent from the address that the question was sent to.
	wildcard bool

	finishCtx context.Context // canceled by Finish
	finish    context.CancelFunc
	done      chan struct{} // closed when Serve returns
}

// udpBuffer is the size in bytes of the kernel's buffer for questions that were not read
// yet.
const udpBuffer = 4 << 20

// Listen opens the UDP and the TCP socket of addr, an IP address and port. With port 0
// both get the same free port. The caller closes the listener, or passes it to Serve,
// which does.
func Listen(ctx context.Context, addr string) (*Listener, error) {
	var lc net.ListenConfig
	for tries := 0; ; tries++ {
		tcp, err := lc.Listen(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		pc, err := lc.ListenPacket(ctx, "udp", tcp.Addr().String())
		if err != nil {
			tcp.Close()
			if at, e := netip.ParseAddrPort(addr); e == nil && at.Port() == 0 && tries < 10 {
				continue // the port was free for TCP only
			}
			return nil, err
		}
		udp := pc.(*net.UDPConn)
		l := &Listener{udp: udp, tcp: tcp, wildcard: connlimit.AddrPort(udp.LocalAddr()).Addr().IsUnspecified(), done: make(chan struct{})}
		l.finishCtx, l.finish = context.WithCancel(context.Background())
		udp.SetReadBuffer(udpBuffer) // a smaller buffer works, too
		if l.wildcard {
			// One of the two calls fails, because the socket is for IPv4 or for IPv6.
			err6 := ipv6.NewPacketConn(udp).SetControlMessage(ipv6.FlagDst|ipv6.FlagInterface, true)
			err4 := ipv4.NewPacketConn(udp).SetControlMessage(ipv4.FlagDst|ipv4.FlagInterface, true)
			l.wildcard = err4 == nil || err6 == nil // otherwise the kernel chooses the sender address
		}
		return l, nil
	}
}

// Addr returns the address of both sockets.
func (l *Listener) Addr() netip.AddrPort { return connlimit.AddrPort(l.udp.LocalAddr()) }

// drainTime is how long the listener keeps reading after Finish, to get the questions that are queued or in flight.
const drainTime = 20 * time.Millisecond

// isFinishing reports whether Finish was called.
func (l *Listener) isFinishing() bool { return l.finishCtx.Err() != nil }

// lastRead repeats a read that failed at the deadline that Finish set. A timeout does not prove that no question is queued: if
// this process is too busy, the deadline passes before the read runs. So lastRead gives the read another drainTime. It believes
// a timeout only if the read returned soon after the deadline, and otherwise tries again.
func lastRead(setDeadline func(time.Time) error, read func() error) error {
	for {
		begun := time.Now()
		setDeadline(begun.Add(drainTime))
		err := read()
		timeoutNoticedLate := time.Since(begun) > 2*drainTime && errors.Is(err, os.ErrDeadlineExceeded)
		if !timeoutNoticedLate {
			return err
		}
	}
}

// Finish stops accepting questions. It returns when all questions that have arrived are
// answered and the sockets are closed, or when ctx ends. Serve must be running.
func (l *Listener) Finish(ctx context.Context) {
	l.finish()
	deadline := time.Now().Add(drainTime)
	l.udp.SetReadDeadline(deadline)
	if tcp, ok := l.tcp.(*net.TCPListener); ok {
		tcp.SetDeadline(deadline) // only a deadline, because closing the socket would reset connections that wait to be accepted
	}
	select {
	case <-l.done:
	case <-ctx.Done():
	}
}

// Close closes both sockets. It may be called again.
func (l *Listener) Close() error {
	err := errors.Join(l.udp.Close(), l.tcp.Close())
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// normalized returns an address without its IPv6 zone, and an IPv4 address mapped to IPv6
// as an IPv4 address.
func normalized(addr netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(addr.Addr().Unmap().WithZone(""), addr.Port())
}

// listensOn reports whether addr reaches a server that listens on the addresses in listening.
func listensOn(listening []netip.AddrPort, addr netip.AddrPort) bool {
	return slices.ContainsFunc(listening, func(l netip.AddrPort) bool {
		if l == addr {
			return true
		}
		coversFamily := l.Addr().Is6() || addr.Addr().Is4() // a socket on [::] also gets IPv4
		return l.Addr().IsUnspecified() && coversFamily && l.Port() == addr.Port() && isLocal(addr.Addr())
	})
}

// isLocal reports whether addr is an address of this machine.
func isLocal(addr netip.Addr) bool {
	// After an error, this server may not notice that a recursor is the server itself. Server.recursions ends such a forwarding loop.
	ownAddrs, _ := net.InterfaceAddrs()
	return addr.IsLoopback() || slices.ContainsFunc(ownAddrs, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(addr.AsSlice())
	})
}
