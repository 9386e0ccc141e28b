package route

import (
	"errors"

	"lictor/rpc"
	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file is the retry policy of Router.Call. It reads no clock and changes nothing: classify names the failure of an attempt, and
// retryPolicy has the next step. The loop in retry.go takes that step.

// failure is the way in which an attempt has failed.
type failure int

const (
	// There is no server to call.
	noPath   failure = iota // the datacenter is unknown
	noServer                // the datacenter has no server at the moment
	allDown                 // no server accepts a connection, and the call does not wait for one

	// Another attempt would be useless.
	cancelled   // the caller has gone
	timedOut    // the caller's deadline has passed
	serverHangs // the same, and the server should have answered by now
	finalError  // the error is the answer, or a message cannot be encoded or decoded

	// The call has not run.
	unknownCaller // the server knows no member at this agent's address
	refused       // the server has no leader, or is busy
	noMemory      // the server has no free memory for the request
	lookupRefused // the server is too busy for a token lookup, whose caller would take a wait for an outage
	cutOff        // the server has ended a blocking query, because it has lost its leader
	unavailable   // the server is stopping, or the request could not be sent
	movedUnsent   // the call was taken off a silent or draining connection before it was sent

	// The call may have run.
	movedSent  // the call was taken off a silent or draining connection after it was sent
	answerLost // the connection has ended, or the answer has not come in time
	leaderLost // the server says that the leader has stopped or stepped down during the call

	numFailures
)

// step is what a call does after a failed attempt.
type step int

const (
	fail       step = iota + 1 // return the error
	giveUp                     // return the error, as that of a datacenter that does not answer
	introduce                  // let the Introducer announce this agent's address, or back off until gossip knows this agent
	backOff                    // try again after a pause, until the hold timeout has passed
	awaitTurn                  // like backOff, for MemoryWait if that is longer
	tryNext                    // try the next server at once, and back off when all have been tried
	move                       // try again at once, with a new hold timeout
	resume                     // start afresh
	findLeader                 // start afresh at a server that has a leader, if there is one
)

// retryRule is a row of retryPolicy.
type retryRule struct {
	once       step // for a call that must not run twice
	repeatable step
	waited     step // for a blocking query that had waited for changes (see Router.Interrupted)
	demote     bool // calls try the server last from now on
}

var retryPolicy = [numFailures]retryRule{
	noPath:   {fail, fail, fail, false},
	noServer: {backOff, backOff, backOff, false},
	allDown:  {giveUp, giveUp, giveUp, true},

	cancelled:   {fail, fail, fail, false},
	timedOut:    {giveUp, giveUp, giveUp, false},
	serverHangs: {giveUp, giveUp, giveUp, true},
	finalError:  {fail, fail, fail, false},

	unknownCaller: {introduce, introduce, introduce, false},
	refused:       {backOff, backOff, resume, true},
	noMemory:      {awaitTurn, awaitTurn, resume, false},
	lookupRefused: {fail, fail, fail, true},
	cutOff:        {backOff, backOff, findLeader, false},
	unavailable:   {tryNext, tryNext, resume, true},
	movedUnsent:   {move, move, move, false}, // FailOver has put a working server first

	movedSent:  {fail, move, move, false},
	answerLost: {fail, tryNext, resume, true},
	leaderLost: {fail, backOff, resume, true},
}

// failedAttempt has all that the policy knows about an attempt and its call.
type failedAttempt struct {
	err        error
	repeatable bool // see client.Traits
	waited     bool // see retryRule
	isLookup   bool // see rpc.IsTokenLookup
	cancelled  bool // the caller's context has ended
	timedOut   bool // the caller's deadline has passed
	overdue    bool // the server has had enough time for an answer
	allDown    bool // see the failure of this name
	moves      int  // how often the call has taken the step move
}

// maxMoves limits the step move. On a network path that drops only large packets, every new connection works at first.
const maxMoves = 8

// nextStep returns what the call does next, and whether its server is demoted.
func (a failedAttempt) nextStep() (_ step, demote bool) {
	switch rule := retryPolicy[a.classify()]; {
	case !a.repeatable:
		return rule.once, rule.demote
	case a.waited:
		return rule.waited, rule.demote
	default:
		return rule.repeatable, rule.demote
	}
}

func (a failedAttempt) classify() failure {
	wasMoved := errors.Is(a.err, client.ErrSilentServer) && a.moves < maxMoves
	switch {
	case a.err == wire.ErrNoPath: // from Router.pick; a server's answer with the same text is a RemoteError
		return noPath
	case a.timedOut && a.overdue && !rpc.IsRemote(a.err):
		return serverHangs
	case a.timedOut:
		return timedOut
	case a.cancelled:
		return cancelled
	case rpc.Unfit(a.err):
		return finalError
	case rpc.IsRemote(a.err) && a.isLookup && errors.Is(a.err, wire.ErrBusy):
		return lookupRefused
	case rpc.IsRemote(a.err):
		return classifyAnswer(a.err)
	case wasMoved && rpc.NotSent(a.err):
		return movedUnsent
	case wasMoved:
		return movedSent
	case a.allDown:
		return allDown
	case a.err == wire.ErrNoServers, a.err == wire.ErrRemoteDCUnreachable:
		return noServer
	case rpc.NotSent(a.err):
		return unavailable
	}
	return answerLost
}

// classifyAnswer classifies the error with which a server has answered.
func classifyAnswer(err error) failure {
	switch {
	case errors.Is(err, wire.ErrUnknownCaller):
		return unknownCaller
	case errors.Is(err, wire.ErrCutOff):
		return cutOff
	case errors.Is(err, wire.ErrStopping):
		return unavailable
	case errors.Is(err, wire.ErrNoMemory):
		return noMemory
	case rpc.Retryable(err):
		return refused
	case rpc.LeaderLost(err):
		return leaderLost
	}
	return finalError
}
