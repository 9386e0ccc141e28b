package rpc

import (
	"errors"
	"regexp"
	"strings"

	"lictor/internal/text/clip"
	"lictor/rpc/wire"
)

// RemoteError is the text of an error that the handler on a server returned. errors.Is
// recognizes each wire.Error in it.
type RemoteError string

func (e RemoteError) Error() string { return string(e) }

// quoted matches a string in double quotes, as %q writes it.
var quoted = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)

// Is reports whether e contains the text of target, which must be a wire.Error.
//
// Text in double quotes is ignored, because it is a name that the caller has chosen. Otherwise an error about a service named
// "No cluster leader" would make the agent treat the servers as unavailable, and send no other registration.
//
// The text after wire.ErrBadFilter may repeat the caller's filter in any form. So Is searches that text only for
// wire.ErrOverLimit.
func (e RemoteError) Is(target error) bool {
	if !wire.Error(e).Is(target) {
		return false
	}
	text := quoted.ReplaceAllString(string(e), `""`)
	if target != wire.ErrBadFilter && target != wire.ErrOverLimit {
		text, _, _ = strings.Cut(text, string(wire.ErrBadFilter))
	}
	return wire.Error(text).Is(target)
}

// maxErrorText limits the error text that a peer receives, in bytes.
const maxErrorText = 8 << 10

// serverStateErrors lists the errors that describe the server rather than one request. An agent that receives one of them
// changes how it sends the calls of all its users.
var serverStateErrors = append([]wire.Error{wire.ErrNoMethod, wire.ErrNoService, wire.ErrWriteIDRefused}, retryable...)

// ErrorText returns the text that a peer receives for the error of a call.
//
// An error may echo part of the request without double quotes, as the error of a regular expression does. If the peer would
// mistake the echo for one of serverStateErrors, ErrorText replaces the spaces in the echo with underscores.
func ErrorText(err error) string {
	text := clip.To(err.Error(), maxErrorText)
	for _, kind := range serverStateErrors {
		if RemoteError(text).Is(kind) && !causedBy(err, kind) {
			text = strings.ReplaceAll(text, string(kind), strings.ReplaceAll(string(kind), " ", "_"))
		}
	}
	return text
}

// causedBy is like errors.Is. It also matches errors of the Raft library, which have the text of kind but another type.
func causedBy(err error, kind wire.Error) bool {
	for cause := err; cause != nil; cause = errors.Unwrap(cause) {
		if cause.Error() == string(kind) {
			return true
		}
	}
	return errors.Is(err, kind)
}

// IsRemote reports whether err is an answer from a server, as opposed to a failure of the transport.
func IsRemote(err error) bool {
	_, ok := errors.AsType[RemoteError](err)
	return ok
}

// notSent is the error of a call that did not reach a handler.
type notSent struct{ error }

func (e notSent) Unwrap() error { return e.error }

// MarkNotSent returns err as an error for which NotSent is true.
func MarkNotSent(err error) error { return notSent{err} }

// NotSent reports whether err says that the call has not run. It is then safe to send it
// to another server.
func NotSent(err error) bool { return wraps[notSent](err) }

// lost is the error of a call that was sent and has no answer.
type lost struct{ error }

func (e lost) Unwrap() error { return e.error }

// MarkLost returns err as an error for which Lost is true.
func MarkLost(err error) error { return lost{err} }

// Lost reports whether err says that a call has no answer, because its connection has ended or the
// server has taken too long. The call may have run.
func Lost(err error) bool { return wraps[lost](err) && !NotSent(err) }

// unfit is the error of a call whose request cannot be encoded, or whose answer cannot be used. The server and the
// session are not at fault, and another attempt would end in the same way.
type unfit struct{ error }

func (e unfit) Unwrap() error { return e.error }

// MarkUnfit returns err as an error for which Unfit is true.
func MarkUnfit(err error) error { return unfit{err} }

// Unfit reports whether err says that the request of a call cannot be encoded, or that its answer is too large or cannot
// be decoded. Another attempt would end in the same way. The call has run, unless NotSent reports that it has not.
func Unfit(err error) bool { return wraps[unfit](err) }

// unreached is the error of a call to a server that does not accept connections.
type unreached struct{ error }

func (e unreached) Unwrap() error { return e.error }

// MarkUnreached returns err as an error for which Unreached is true.
func MarkUnreached(err error) error { return unreached{err} }

// Unreached reports whether err says that the server does not accept connections.
func Unreached(err error) bool { return wraps[unreached](err) }

// wraps reports whether err is or wraps an error of the type E.
func wraps[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
