package rpc

import "lictor/rpc/wire"

// errMayBeWritten says that the outcome of a write is unknown. It begins with the text of a Raft error, because routers
// send a repeatable call again if they see that text (see leaderLosses).
const errMayBeWritten = "leadership lost while committing log: " + wire.ErrOutcomeUnknown

// Attempts remembers whether a failed attempt of a call may have written something. A later attempt may fail with an error such
// as "No cluster leader", which tells the caller that nothing was written. That would be wrong for the call as a whole, so Result
// replaces such an error.
type Attempts struct {
	Method         string
	mayHaveWritten bool
}

// Failed records the error of an attempt.
func (a *Attempts) Failed(err error) {
	// IdempotentWrite marks the repeatable methods that write for a user. The other conditions each mean that the attempt did not run.
	if wire.Methods[a.Method].IdempotentWrite && !NotSent(err) && !Retryable(err) && !HasNoRole(err) {
		a.mayHaveWritten = true
	}
}

// Result returns the result of the whole call, given the result of its last attempt.
func (a *Attempts) Result(lastErr error) error {
	if a.mayHaveWritten && Retryable(lastErr) {
		return errMayBeWritten
	}
	return lastErr
}
