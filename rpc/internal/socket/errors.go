package socket

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"time"
)

// HungUp reports whether err means that the peer closed the connection.
func HungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// IsAlert reports whether err is a TLS alert that the peer has sent.
func IsAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

// IsDialError reports whether err says that no TCP connection could be opened.
func IsDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// IsTimeout reports whether err says that a deadline has passed.
func IsTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// DeadlinePassed reports whether the deadline of ctx has passed. A connection with the same deadline may fail a moment before
// ctx itself ends.
func DeadlinePassed(ctx context.Context) bool {
	end, ok := ctx.Deadline()
	return ok && !time.Now().Before(end)
}
