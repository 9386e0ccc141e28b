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
	sessionConn := newBackpressureConn(ctx, s, sc, conn)
	session, err := newMux(ctx, sessionConn, muxConfig(s.log, l.WriteTimeout), yamux.Server)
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
			closedBeforeFirstRequest := sc.pending() && err == io.EOF
			if closedBeforeFirstRequest {
				return errNoRequest
			}
			return err
		}
		admitted, err := s.admitStream(sc, session, l)
		if err != nil {
			return err
		}
		if !admitted {
			stream.Close()
			s.logRefusal("streams", sc.raw.RemoteAddr(), "stream refused", "reason", "too many open streams")
			continue
		}
		streams.Go(func() {
			defer s.releaseStream(sc)
			counted := &countedStream{muxStream: stream, sessionConn: sessionConn}
			defer counted.end()
			c := newConversation(s, sc, counted)
			err := c.serve(ctx)
			c.w.release()
			switch {
			case malformed(err) && sc.pending():
				s.logConnEnd(sc, err)
				session.Close() // the peer has sent no request yet, so it has not shown that it speaks this protocol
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
// other. The last quarter of the total is reserved for gossip members.
func (s *Server) streamLimits(sc *serverConn, l *Limits) (sessionLimit, peerLimit, totalLimit int) {
	if sc.peer().isServer() {
		return max(l.MaxStreams, l.MaxTotalStreams), max(l.MaxStreamsPerClient, l.MaxTotalStreams), math.MaxInt
	}
	totalLimit = l.MaxTotalStreams
	if _, member := s.countingAddr(sc.ip); !member { // the peer may have joined since it connected
		totalLimit -= totalLimit / 4
	}
	return l.MaxStreams, l.MaxStreamsPerClient, totalLimit
}

// admitStream counts a new stream. It returns false if the stream must be refused, and an error if the whole session must end.
func (s *Server) admitStream(sc *serverConn, session *mux, l *Limits) (bool, error) {
	sessionLimit, peerLimit, totalLimit := s.streamLimits(sc, l)
	numOpen := session.NumStreams()
	s.mu.Lock()
	defer s.mu.Unlock()
	// numOpen includes refused streams that the peer has not closed, and streamsFrom counts only admitted streams. The session
	// ends only if the peer keeps many refused streams open. A high numOpen alone does not prove that: if gossip drops a server for
	// a moment, that peer gets the lower limits, but still has the streams that it has opened as a server.
	refusedButOpen := numOpen - s.streamsFrom[sc.from]
	hoardsRefusedStreams := numOpen > 2*sessionLimit && refusedButOpen > sessionLimit
	if hoardsRefusedStreams {
		return false, errManyStreams
	}
	if numOpen > sessionLimit || s.streamsFrom[sc.from] >= peerLimit || s.streams >= totalLimit {
		return false, nil
	}
	s.streams++
	s.streamsFrom[sc.from]++
	return true, nil
}

// releaseStream removes a stream from the counts of admitStream.
func (s *Server) releaseStream(sc *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams--
	s.streamsFrom[sc.from]--
	if s.streamsFrom[sc.from] == 0 {
		delete(s.streamsFrom, sc.from)
	}
}
