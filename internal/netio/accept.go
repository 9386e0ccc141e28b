package netio

import (
	"context"
	"errors"
	"net"
	"time"

	"lictor/internal/sleep"
)

// pause is the wait after a failed accept.
const pause = 100 * time.Millisecond

// Accept returns the next connection of ln. If an accept fails, Accept passes the error to report, pauses, and tries again. It
// returns the error instead if ln is closed or ctx has ended.
//
// The end of ctx does not interrupt an accept that blocks: the caller must close ln, or set its deadline.
func Accept(ctx context.Context, ln net.Listener, report func(error)) (net.Conn, error) {
	for {
		conn, err := ln.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) || ctx.Err() != nil {
			return conn, err
		}
		report(err)
		if !sleep.For(ctx, pause) {
			return nil, err
		}
	}
}
