package rpc

import (
	"errors"
	"io"
	"net"
	"syscall"

	"lictor/rpc/wire"
)

// ErrClosed means that the pool is closed.
var ErrClosed = errors.New("rpc: closed")

// RemoteError is the text of an error that the handler on a server returned. errors.Is
// recognizes each wire.Error in it.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

// Is reports whether the text contains that of target, which must be a wire.Error.
func (e RemoteError) Is(target error) bool { return wire.Error(e).Is(target) }

func isRemote(err error) bool {
	_, ok := errors.AsType[RemoteError](err)
	return ok
}

// notSent is the error of a call that did not reach a handler.
type notSent struct{ error }

func (e notSent) Unwrap() error { return e.error }

// NotSent reports whether err says that the call has not run. It is then safe to send it
// to another server.
func NotSent(err error) bool { return errors.As(err, &notSent{}) }

// lost is the error of a call that was sent and has no answer.
type lost struct{ error }

func (e lost) Unwrap() error { return e.error }

// Lost reports whether err says that a call has no answer, because its connection has ended or the
// server has taken too long. The call may have run.
func Lost(err error) bool { return errors.As(err, &lost{}) }

// unreached is the error of a call to a server that takes no connection.
type unreached struct{ error }

func (e unreached) Unwrap() error { return e.error }

// hungUp reports whether err means that the peer closed the connection.
func hungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// isAlert reports whether err is a TLS alert that the peer has sent.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}

func unexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// isDialError reports whether err says that no TCP connection could be opened.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}
