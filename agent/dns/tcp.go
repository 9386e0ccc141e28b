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

	"golang.org/x/sync/semaphore"

	"lictor/internal/accept"
	"lictor/internal/connlimit"
)

// conn is the TCP connection of a client.
type conn struct {
	net.Conn
	from    netip.AddrPort
	waiting *semaphore.Weighted // limits its questions that wait for servers or recursors

	mu sync.Mutex // held while an answer is written
}

func newConn(c net.Conn) *conn {
	return &conn{Conn: c, from: connlimit.AddrPort(c.RemoteAddr()), waiting: semaphore.NewWeighted(maxWaitingPerConn)}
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
		accepted, err := accept.Next(l.finishCtx, l.tcp, logFailure)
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
		if closedAnother := s.limits.admit(c); closedAnother {
			s.log.warnLimited("too many TCP connections, closing the one that was idle for longest", "peer", c.from.Addr())
		}
		tasks.Go(func() {
			defer s.limits.remove(c)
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
// delay later questions (RFC 7766, section 6.2.1.1), unless too many are waiting.
func (s *Server) serveConn(ctx context.Context, c *conn, finishCtx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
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
		s.limits.markUsed(c)
		q, answer := s.parse(readBuf[:n], c.from, viaTCP, s.now(), nil)
		if q != nil {
			// Try to answer without waiting. If that is not possible, a new goroutine answers with waiting.
			var err error
			answer, err = s.answer(ctx, q, withoutWaiting, nil)
			if errors.Is(err, errWouldBlock) {
				if c.waiting.Acquire(ctx, 1) != nil {
					return
				}
				tasks.Go(func() {
					defer c.waiting.Release(1)
					s.send(c, s.answerWaiting(ctx, q))
				})
				continue
			}
		}
		if len(answer) == 0 || !s.send(c, answer) {
			return // not a question, or the answer could not be sent
		}
	}
}

// send writes an answer. If that fails, it closes the connection and returns false.
func (s *Server) send(c *conn, answer []byte) bool {
	lengthPrefix := binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(answer)), uint16(len(answer)))
	s.limits.markUsed(c)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.SetWriteDeadline(time.Now().Add(writeTimeout))
	if _, err := c.Write(append(lengthPrefix, answer...)); err != nil {
		c.Close()
		return false
	}
	return true
}

// answerWaiting returns the answer to a question that has to wait.
func (s *Server) answerWaiting(ctx context.Context, q *query) []byte {
	if !s.waiting.acquire(q.from.Addr()) {
		s.log.warnLimited("too many questions wait for servers or recursors, sending SERVFAIL")
		return s.servfail(q, nil)
	}
	defer s.waiting.release(q.from.Addr())
	answer, _ := s.answer(ctx, q, withWaiting, nil)
	return answer
}
