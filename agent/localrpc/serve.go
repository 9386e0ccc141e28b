package localrpc

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/internal/netio"
)

// Serve serves connections from ln until ctx is done. It returns an error only if ln
// fails. It closes ln, and returns when all its connections have ended. Streams end at
// once, and running requests have Limits.StopTimeout to end.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	// The end of ctx stops new requests. forceCtx ends StopTimeout later, and closes the connections that are still open.
	forceCtx, forceClose := context.WithCancel(context.WithoutCancel(ctx))
	var conns sync.WaitGroup
	defer func() {
		cancel()
		timer := time.AfterFunc(s.limits.StopTimeout, forceClose)
		conns.Wait()
		timer.Stop()
		forceClose()
	}()
	defer ln.Close()
	defer context.AfterFunc(ctx, func() { ln.Close() })()
	for {
		nc, err := netio.Accept(ctx, ln, func(err error) { s.warn("cannot accept a connection", "err", err) })
		switch {
		case ctx.Err() != nil:
			if err == nil {
				nc.Close()
			}
			return nil
		case err != nil:
			return fmt.Errorf("accept: %w", err)
		case s.conns.Add(1) > s.limits.MaxConns: // handle decrements the count when the connection ends
			s.conns.Add(-1)
			s.warn("connection refused: too many", "limit", s.limits.MaxConns)
			s.onLimit.Refused(limit.LocalRPCConns, nil)
			nc.Close()
		default:
			conns.Go(func() { s.handle(ctx, forceCtx, nc) })
		}
	}
}

// warn logs something that callers can cause, at a limited rate.
func (s *Server) warn(msg string, args ...any) {
	if s.logLimit.Allow() {
		s.log.Warn(msg, args...)
	}
}
