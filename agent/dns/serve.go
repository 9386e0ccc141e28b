package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"lictor/internal/sleep"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

// Run keeps the cache up to date and reports the metrics until ctx ends. The server answers queries even without Run,
// but then keeps no cache entry up to date in the background.
func (s *Server) Run(ctx context.Context) error {
	stop := s.cache.entries.Use()
	defer stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { s.watchRights(ctx) })
	for sleep.Tick(ctx, flushEvery) {
		s.counters.flush()
	}
	s.counters.flush()
	return nil
}

// Serve answers queries on l until ctx ends. It closes l. When it returns, everything
// that it started has ended.
func (s *Server) Serve(ctx context.Context, l *Listener) error {
	defer close(l.done)
	serving, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(serving, func() { l.Close() })
	defer stop()
	defer l.Close()

	fail := func(err error) {
		if !l.isFinishing() { // Listener.Finish ends the loops on purpose, and the sockets must stay open for the last answers
			cancel(err)
		}
	}
	var tasks sync.WaitGroup
	// Several goroutines read from the same socket, so that building one answer does not delay other queries.
	for range max(2, runtime.GOMAXPROCS(0)) {
		tasks.Go(func() { fail(s.serveUDP(serving, l, &tasks)) })
	}
	tasks.Go(func() { fail(s.serveTCP(serving, l, &tasks)) })
	tasks.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(serving)
}

// pauseForRetry waits a moment after an error of a socket. It returns false if the socket cannot
// be used any more.
func (s *Server) pauseForRetry(ctx context.Context, operation string, err error) bool {
	if ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
		return false
	}
	s.log.warnLimited(operation+" failed, will retry", "error", err)
	return sleep.For(ctx, 20*time.Millisecond)
}

// oobSize is the buffer size for the control message of a packet, for IPv4 or IPv6.
const oobSize = 128

// serveUDP reads questions. It answers those that need no wait, and starts a goroutine
// for each of the others.
func (s *Server) serveUDP(ctx context.Context, l *Listener, tasks *sync.WaitGroup) error {
	readBuf := make([]byte, 64<<10) // on Windows, a packet that is larger than the buffer is an error
	writeBuf := make([]byte, 64<<10)
	var oobBuf []byte // for the control message, which tells the address that a question was sent to
	if l.wildcard {
		oobBuf = make([]byte, oobSize)
	}
	var n, oobn int
	var sender netip.AddrPort
	read := func() (err error) {
		n, oobn, _, sender, err = l.udp.ReadMsgUDPAddrPort(readBuf, oobBuf)
		return err
	}
	for {
		err := read()
		if err != nil && l.isFinishing() { // Finish has ended the read: take the questions that are still queued
			err = lastRead(l.udp.SetReadDeadline, read)
			if err != nil {
				return nil
			}
		}
		if err != nil {
			if !s.pauseForRetry(ctx, "reading from "+l.Addr().String(), err) {
				return fmt.Errorf("dns: read: %w", err)
			}
			continue
		}
		from := sender // a copy, because the next read overwrites sender
		q, answer := s.parse(readBuf[:n], normalized(from), viaUDP, s.now(), writeBuf)
		if q == nil { // the message is not a valid question, and answer is the refusal or nil
			s.writeUDP(l, answer, from, oobBuf[:oobn])
			continue
		}
		// Try to answer without waiting. If that is not possible, a new goroutine answers with waiting.
		answer, err = s.answer(ctx, q, writeBuf)
		if !errors.Is(err, errWouldBlock) {
			s.writeUDP(l, answer, from, oobBuf[:oobn])
			continue
		}
		waitCtx, leave, ok := s.admit(ctx, q)
		if !ok {
			s.writeUDP(l, s.servfail(q, writeBuf), from, oobBuf[:oobn])
			continue
		}
		oob := append([]byte(nil), oobBuf[:oobn]...)
		tasks.Go(func() {
			defer leave()
			growStack()
			answer, _ := s.answer(waitCtx, q, nil)
			s.writeUDP(l, answer, from, oob)
		})
	}
}

// writeUDP sends an answer, unless it is nil. It ignores errors, because the client may
// have gone.
func (s *Server) writeUDP(l *Listener, answer []byte, to netip.AddrPort, oob []byte) {
	if len(answer) == 0 {
		return
	}
	l.udp.WriteMsgUDPAddrPort(answer, replyControl(oob), to)
}

// replyControl turns the control message of a question into that of its answer, which is
// then sent from the address that the question was sent to.
func replyControl(oob []byte) []byte {
	if len(oob) == 0 {
		return nil
	}
	var ownAddr net.IP
	if cm := new(ipv6.ControlMessage); cm.Parse(oob) == nil && cm.Dst != nil {
		ownAddr = cm.Dst
	} else if cm := new(ipv4.ControlMessage); cm.Parse(oob) == nil {
		ownAddr = cm.Dst
	}
	switch {
	case ownAddr == nil:
		return nil
	case ownAddr.To4() != nil:
		return (&ipv4.ControlMessage{Src: ownAddr}).Marshal()
	default:
		return (&ipv6.ControlMessage{Src: ownAddr}).Marshal()
	}
}

// growStack gives a new goroutine the stack that a call to the servers needs. The runtime would otherwise copy the stack several times, in
// the middle of that call, when it has the most frames to adjust.
//
//go:noinline
func growStack() {
	var frame [12 << 10]byte
	keepFrame(frame[:])
}

//go:noinline
func keepFrame([]byte) {}
