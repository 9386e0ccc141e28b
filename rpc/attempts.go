package rpc

import "lictor/rpc/wire"

// errMayBeWritten begins with the text of Raft's error, after which routers send a repeatable call again (see mayRepeat).
const errMayBeWritten = "leadership lost while committing log: " + wire.ErrOutcomeUnknown

// Attempts remembers whether a failed attempt of a call may have written something. A later attempt may find no leader. Its error
// says that nothing was done, which is then not true of the whole call.
type Attempts struct {
	Method         string
	mayHaveWritten bool
}

// Failed records the error of an attempt.
func (a *Attempts) Failed(err error) {
	if wire.Methods[a.Method].IdempotentWrite && !NotSent(err) && !Retryable(err) {
		a.mayHaveWritten = true
	}
}

// Result returns the result of the whole call, given that of its last attempt.
func (a *Attempts) Result(last error) error {
	if a.mayHaveWritten && Retryable(last) {
		return errMayBeWritten
	}
	return last
}
