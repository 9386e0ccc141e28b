package server

import (
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"time"

	"lictor/rpc/internal/socket"
)

// This file limits how many TLS handshakes compute at the same time. When a server fails, thousands of agents connect to the
// other servers at the same moment. If all those handshakes were runnable, each Raft message would wait behind seconds of
// cryptography, just when the servers must elect a leader. And handshakes that share the processors all finish late, while
// in a queue most of them finish earlier.
//
// A handshake holds a permit from the arrival of its complete ClientHello until it sends its answer. It never waits for the
// peer in that time, so a silent peer delays no other handshake. Each peerGroup has its own permits: servers do not wait for
// clients, and members do not wait for unknown peers.
//
// A handshake that would come too late gets no permit, and so costs no cryptography: it has waited for maxPermitWait, or its client has
// given up. After a stall, the kernel's queue can hold thousands of those.

// maxPermitWait is how long a handshake waits for a permit. Clients give up after 10 s, so a later handshake would be wasted.
const maxPermitWait = 8 * time.Second

// handshakePermits is a semaphore. It holds one value for each handshake that has a permit. Other handshakes wait in the order
// of their arrival.
type handshakePermits chan struct{}

func newHandshakePermits() handshakePermits { return make(handshakePermits, runtime.GOMAXPROCS(0)) }

// throttledHandshake does the TLS handshake of an accepted connection. It changes conf, which must have GetConfigForClient.
// The deadline of the connection is extended by the wait for a permit, because the peer is not to blame for that wait.
func (s *Server) throttledHandshake(ctx context.Context, sc *serverConn, conf *tls.Config, deadline time.Time) (*tls.Conn, error) {
	raw := &permitConn{Conn: sc.raw}
	defer raw.releasePermit()
	configFor := conf.GetConfigForClient
	conf.GetConfigForClient = func(hello *tls.ClientHelloInfo) (_ *tls.Config, err error) {
		begun := time.Now()
		raw.permits, err = s.acquirePermit(ctx, sc)
		if err != nil {
			return nil, err
		}
		sc.raw.SetDeadline(deadline.Add(time.Since(begun)))
		return configFor(hello)
	}
	conn := tls.Server(raw, conf)
	return conn, conn.Handshake()
}

// acquirePermit waits for a permit, and returns the semaphore that it came from. After an error the connection is closed.
func (s *Server) acquirePermit(ctx context.Context, sc *serverConn) (handshakePermits, error) {
	s.mu.Lock()
	handshakes := s.conns[sc.group].handshakes
	s.mu.Unlock()
	timer := time.NewTimer(maxPermitWait)
	defer timer.Stop()
	select {
	case handshakes <- struct{}{}:
		if !socket.PeerHasClosed(sc.raw) {
			return handshakes, nil
		}
		<-handshakes
	case <-sc.evicted:
	case <-ctx.Done():
	case <-timer.C:
		s.mu.Lock()
		hadSlot := s.removeLocked(sc)
		s.mu.Unlock()
		if hadSlot {
			s.evict(sc, overHandshakes)
		}
	}
	sc.raw.Close() // before TLS sends an alert, which the peer would mistake for a fault in its settings
	return nil, net.ErrClosed
}

// permitConn is the connection under TLS. It releases the permit of the handshake before each read or write, because these may
// wait for the peer.
type permitConn struct {
	net.Conn
	permits handshakePermits // nil unless a permit is held; changes only during the handshake
}

func (c *permitConn) releasePermit() {
	if c.permits != nil {
		<-c.permits
		c.permits = nil
	}
}

func (c *permitConn) Read(p []byte) (int, error) {
	c.releasePermit()
	return c.Conn.Read(p)
}

func (c *permitConn) Write(p []byte) (int, error) {
	c.releasePermit()
	return c.Conn.Write(p)
}
