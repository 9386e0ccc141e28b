package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"lictor/internal/limit/connlimit"
	"lictor/internal/netio"
)

// conn is the TCP connection of a client.
type conn struct {
	net.Conn
	from netip.AddrPort
	// slot is never marked as busy: anyone can ask questions that hang, and could then take the slots of the agent's other ports.
	slot *connlimit.Slot

	mu sync.Mutex // held while an answer is written
}

func newConn(c net.Conn) *conn {
	return &conn{Conn: c, from: connlimit.AddrPort(c.RemoteAddr())}
}

// readFull fills b. Once Listener.Finish has canceled finishCtx, a failed read is repeated, because the short deadline
// may have passed although bytes are queued (see lastRead).
func (c *conn) readFull(b []byte, finishCtx context.Context) error {
	read := func() error {
		n, err := io.ReadFull(c, b)
		b = b[n:]
		return err
	}
	err := read()
	if err != nil && finishCtx.Err() != nil {
		err = lastRead(c.SetReadDeadline, read)
	}
	return err
}

// serveTCP accepts connections and starts a goroutine for each one.
func (s *Server) serveTCP(ctx context.Context, l *Listener, tasks *sync.WaitGroup) error {
	logFailure := func(err error) {
		s.log.warnLimited("accepting on "+l.Addr().String()+" failed, will retry", "error", err)
	}
	for {
		accepted, err := netio.Accept(l.finishCtx, l.tcp, logFailure)
		// After Finish, still accept the connections that are queued, and close the socket when there are no more.
		if tcp, ok := l.tcp.(*net.TCPListener); ok && err != nil && l.isFinishing() {
			err = lastRead(tcp.SetDeadline, func() (err error) {
				accepted, err = tcp.Accept()
				return err
			})
		}
		if err != nil && l.isFinishing() {
			return l.tcp.Close()
		}
		if err != nil {
			return fmt.Errorf("dns: accept: %w", err)
		}
		c := newConn(accepted)
		if c.slot, err = s.cfg.Conns.Admit(c.from.Addr(), func() { c.Close() }); err != nil {
			s.cfg.Limits.Failed(err)
			s.log.warnLimited("refusing a TCP connection", "peer", c.from.Addr(), "error", err)
			c.Close()
			continue
		}
		tasks.Go(func() {
			defer c.slot.Release()
			defer c.Close()
			stop := context.AfterFunc(ctx, func() { c.Close() })
			defer stop()
			stopWatchingFinish := context.AfterFunc(l.finishCtx, func() { c.SetReadDeadline(time.Now().Add(drainTime)) })
			defer stopWatchingFinish()
			s.serveConn(ctx, c, l.finishCtx)
		})
	}
}

// serveConn answers the questions of one connection until it is idle for too long. A question that has to wait does not
// delay later questions (RFC 7766, section 6.2.1.1), unless the connection has taken about half of the memory for waiting. Its further
// questions then stay unread for a while, which is better than SERVFAIL.
func (s *Server) serveConn(ctx context.Context, c *conn, finishCtx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	waiting := make(chan struct{}, max(1, s.waiting.budget/2/placeBytes))
	readBuf := make([]byte, 2, 512)
	for {
		// The deadline is for the whole question, so a client cannot keep the connection by
		// sending it slowly.
		c.SetReadDeadline(time.Now().Add(idleTimeout))
		if finishCtx.Err() != nil {
			c.SetReadDeadline(time.Now().Add(drainTime))
		}
		if err := c.readFull(readBuf[:2], finishCtx); err != nil {
			return
		}
		n := int(binary.BigEndian.Uint16(readBuf[:2]))
		if n > maxQuery {
			return // the next question cannot be found without reading this one
		}
		if cap(readBuf) < n {
			readBuf = make([]byte, n)
		}
		if err := c.readFull(readBuf[:n], finishCtx); err != nil {
			return
		}
		c.slot.MarkIdle()
		q, answer := s.parse(readBuf[:n], c.from, viaTCP, s.now(), nil)
		if q != nil {
			// Try to answer without waiting. If that is not possible, a new goroutine answers with waiting.
			var err error
			if answer, err = s.answer(ctx, q, nil); errors.Is(err, errWouldBlock) {
				waiting <- struct{}{}
				if waitCtx, leave, ok := s.admit(ctx, q); ok {
					tasks.Go(func() {
						growStack()
						answer, _ := s.answer(waitCtx, q, nil)
						leave()
						s.send(c, answer)
						<-waiting
					})
					continue
				}
				<-waiting
				answer = s.servfail(q, nil)
			}
		}
		if len(answer) == 0 || !s.send(c, answer) {
			return // not a question, or the answer could not be sent
		}
	}
}

// send writes an answer. If that fails, it closes the connection and returns false. The answer needs a place, because it stays in memory
// while the client does not read.
func (s *Server) send(c *conn, answer []byte) (ok bool) {
	if p := s.waiting.enter(destination{kind: toClient, client: c}, placeBytes+cap(answer), func() { c.Close() }); p != nil {
		defer p.leave()
		c.slot.MarkIdle()
		ok = c.write(answer) == nil
	}
	if !ok {
		c.Close()
	}
	return ok
}

// write writes a message with its length.
func (c *conn) write(message []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.SetWriteDeadline(time.Now().Add(writeTimeout))
	parts := net.Buffers{binary.BigEndian.AppendUint16(nil, uint16(len(message))), message}
	_, err := parts.WriteTo(c.Conn)
	return err
}
