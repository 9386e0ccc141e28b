package rpc

import (
	"errors"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file says what the error of one attempt means for the whole call: whether it may have run, and whether to send it again.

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

// retryable has the kinds of errors that Retryable looks for.
var retryable = []wire.Error{
	wire.ErrNoLeader, wire.ErrLeaderUnknown, wire.ErrNotReady, wire.ErrBusy, wire.ErrNotLeader, wire.ErrHandsOver, wire.ErrNotForwarded,
}

// leaderLosses are the answers of a server, also of Consul, if the leader stops or steps down during a call.
var leaderLosses = []wire.Error{
	"rpc error making call: EOF", "rpc error making call: stream closed", // from a server that has forwarded the call
	"shutdown waiting for leader", "leadership lost while committing log", "raft is already shutdown",
}

// Retryable reports whether err is the error of a server that did not run the call, so that it may be sent again.
func Retryable(err error) bool { return isAnyOf(err, retryable) }

// HasNoRole reports whether a server did not run a call because neither a certificate nor gossip gives the caller any role. For an
// agent, that ends when the server hears that it has joined, or that it is alive after all. So the call may be sent again.
func HasNoRole(err error) bool {
	if !errors.Is(err, wire.ErrPermissionDenied) || !errors.Is(err, wire.ErrUnknownCaller) {
		return false
	}
	// The error ends with all classes of the caller (see allow in package server), and a role would follow the text of ErrUnknownCaller.
	text := strings.TrimSuffix(err.Error(), ", "+wire.AllowUnasked.String())
	return strings.HasSuffix(text, string(wire.ErrUnknownCaller))
}

// LeaderLost reports whether err is the answer that the leader has stopped or stepped down during a call, which may have run.
func LeaderLost(err error) bool { return isAnyOf(err, leaderLosses) }

func isAnyOf(err error, kinds []wire.Error) bool {
	return slices.ContainsFunc(kinds, func(kind wire.Error) bool { return errors.Is(err, kind) })
}

// tokenLookups are the methods with which an agent finds the rights of a token. They are the last that a server refuses, and a
// router does not retry them then. Otherwise the agent would apply acl.down_policy, and any caller could cause that with a flood.
var tokenLookups = []string{wire.MethodACLTokenRead, wire.MethodACLPolicyResolve, wire.MethodACLRoleResolve}

// IsTokenLookup reports whether a method is one of those with which an agent finds the rights of a token.
func IsTokenLookup(method string) bool { return slices.Contains(tokenLookups, method) }
