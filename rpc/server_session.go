package rpc

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"sync"

	"github.com/hashicorp/yamux"
)

// This file serves yamux sessions, and limits their streams.

// serveSession serves the streams of a session. It never reads from a stream itself, so a
// silent stream does not delay the others.
func (s *Server) serveSession(ctx context.Context, sc *serverConn, conn net.Conn) error {
	l := s.limits()
	in := newBackpressureConn(ctx, s, sc, conn)
	session, err := newMux(ctx, in, muxConfig(s.log, l.WriteTimeout), yamux.Server)
	if err != nil {
		return err
	}
	sc.mu.Lock()
	sc.session = session
	sc.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var streams sync.WaitGroup
	defer func() {
		session.Close()
		cancel()
		streams.Wait()
	}()
	for {
		stream, err := session.AcceptStream()
		if err != nil {
			if sc.pending() && err == io.EOF {
				return errNoRequest
			}
			return err
		}
		admitted, err := s.openStream(sc, session, l)
		if err != nil {
			return err
		}
		if !admitted {
			stream.Close()
			s.logRefusal("streams", sc.raw.RemoteAddr(), "stream refused", "reason", "too many open streams")
			continue
		}
		streams.Go(func() {
			defer s.closeStream(sc)
			counted := &countedStream{muxStream: stream, in: in}
			defer counted.end()
			c := newConversation(s, sc, counted)
			err := c.serve(ctx)
			c.w.release()
			switch {
			case malformed(err) && sc.pending():
				s.logConnEnd(sc, err)
				session.Close() // the peer has not shown that it speaks this protocol
			case malformed(err): // a malformed message does not affect the other streams
				s.logRefusal("malformed", sc.raw.RemoteAddr(), "stream closed", "reason", err)
			case errors.Is(err, yamux.ErrConnectionWriteTimeout):
				session.Close() // yamux itself would keep the data that it could not send
			}
		})
	}
}

// streamLimits returns the limits that apply to a new stream of the peer: for the streams of its session, of all its sessions,
// and of all peers. Servers get higher limits, because they forward the calls of all their agents and must always reach each
// other. The last quarter of the total is reserved for members.
func (s *Server) streamLimits(sc *serverConn, l *Limits) (ofSession, ofPeer, total int) {
	if sc.peer().isServer() {
		return max(l.MaxStreams, l.MaxTotalStreams), max(l.MaxStreamsPerClient, l.MaxTotalStreams), math.MaxInt
	}
	total = l.MaxTotalStreams
	if _, member := s.countingAddr(sc.ip); !member { // the peer may have joined since it connected
		total -= total / 4
	}
	return l.MaxStreams, l.MaxStreamsPerClient, total
}

// openStream counts a new stream. It returns false if the stream must be refused, and an error if the whole session must end.
func (s *Server) openStream(sc *serverConn, session *mux, l *Limits) (bool, error) {
	ofSession, ofPeer, total := s.streamLimits(sc, l)
	open := session.NumStreams()
	s.mu.Lock()
	defer s.mu.Unlock()
	// The session ends only if the peer keeps many refused streams open. The number of open streams alone does not prove that:
	// a server that gossip has dropped for a moment still has the streams that it opened under the higher limits.
	refusedButOpen := open - s.streamsFrom[sc.from]
	hoardsRefusedStreams := open > 2*ofSession && refusedButOpen > ofSession
	if hoardsRefusedStreams {
		return false, errManyStreams
	}
	if open > ofSession || s.streamsFrom[sc.from] >= ofPeer || s.streams >= total {
		return false, nil
	}
	s.streams++
	s.streamsFrom[sc.from]++
	return true, nil
}

func (s *Server) closeStream(sc *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams--
	s.streamsFrom[sc.from]--
	if s.streamsFrom[sc.from] == 0 {
		delete(s.streamsFrom, sc.from)
	}
}
