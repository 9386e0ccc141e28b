package server

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/hashicorp/yamux"

	"lictor/internal/limit"
	"lictor/rpc/internal/codec"
	"lictor/rpc/internal/mux"
)

// This file serves yamux sessions. streams.go limits their streams.

// serveSession serves the streams of a session. Each admitted stream gets a goroutine, so a silent stream does not delay the others.
func (s *Server) serveSession(ctx context.Context, sc *serverConn, conn net.Conn) error {
	l := s.limits()
	sessionConn := newBackpressureConn(ctx, s, sc, conn)
	session, err := mux.New(ctx, sessionConn, mux.Config(s.log, l.WriteTimeout), yamux.Server, nil)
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
		if err := s.awaitClosingStreams(ctx, sc, session); err != nil {
			return err
		}
		stream, err := session.AcceptStream()
		if err != nil {
			closedBeforeFirstRequest := sc.pending() && err == io.EOF
			if closedBeforeFirstRequest {
				return errNoRequest
			}
			return err
		}
		counted := &countedStream{Stream: stream, sessionConn: sessionConn}
		if refusal := s.admitStream(sc, l); refusal != nil {
			s.logRefusal("streams", sc.raw.RemoteAddr(), "stream refused", "reason", refusal)
			// The refusal must not run in this loop. The streams behind it would stay unread, and their bytes could stop the session.
			select {
			case s.refusals <- struct{}{}:
				streams.Go(func() {
					defer func() { <-s.refusals }()
					s.converse(sc, counted, func(c *conversation) error { return c.refuseRequest(refusal) })
				})
			default:
				s.cfg.OnLimit.Failed(refusal)
				counted.end()
			}
			continue
		}
		streams.Go(func() {
			defer s.releaseStream(sc)
			s.converse(sc, counted, func(c *conversation) error { return c.serve(ctx) })
		})
	}
}

// converse runs a conversation on a stream, and then closes the stream.
func (s *Server) converse(sc *serverConn, stream *countedStream, run func(*conversation) error) {
	defer stream.end()
	c := newConversation(s, sc, stream)
	err := run(c)
	c.w.Release()
	switch session := stream.Session(); {
	case codec.Malformed(err) && sc.pending():
		s.logConnEnd(sc, err)
		session.Close() // the peer has sent no request yet, so it has not shown that it speaks this protocol
	case codec.Malformed(err): // a malformed message does not affect the other streams
		s.logRefusal("malformed", sc.raw.RemoteAddr(), "stream closed", "reason", err)
	case errors.Is(err, yamux.ErrConnectionWriteTimeout):
		s.report(limit.RPCStall, sc)
		session.Close() // yamux itself would keep the data that it could not send
	}
}
