package route

import (
	"context"
	"io"
	"testing"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// Each row of the policy is reached by the errors that belong to it, and has the right step for each kind of call.
func TestRetryPolicy(t *testing.T) {
	t.Parallel()
	answer := func(err wire.Error) failedAttempt { return failedAttempt{err: rpc.RemoteError(err)} }
	always := func(s step) [3]step { return [3]step{s, s, s} }
	noConnection, late := rpc.MarkNotSent(rpc.MarkUnreached(io.EOF)), context.DeadlineExceeded
	silentDial := rpc.MarkNotSent(rpc.MarkUnreached(rpcclient.ErrSilentServer))
	for want, row := range [numFailures]struct {
		steps    [3]step // once, repeatable, waited
		demote   bool
		examples []failedAttempt
	}{
		noPath:      {always(fail), false, []failedAttempt{{err: wire.ErrNoPath}, {err: wire.ErrNoPath, timedOut: true}}},
		noServer:    {always(backOff), false, []failedAttempt{{err: wire.ErrNoServers}, {err: wire.ErrRemoteDCUnreachable}}},
		allDown:     {always(giveUp), true, []failedAttempt{{err: noConnection, allDown: true}, {err: wire.ErrRemoteDCUnreachable, allDown: true}}},
		cancelled:   {always(fail), false, []failedAttempt{{err: context.Canceled, cancelled: true, overdue: true}}},
		timedOut:    {always(giveUp), false, []failedAttempt{{err: late, timedOut: true}, {err: rpc.RemoteError("no"), timedOut: true, overdue: true}}},
		serverHangs: {always(giveUp), true, []failedAttempt{{err: late, cancelled: true, timedOut: true, overdue: true}}},
		finalError: {always(fail), false, []failedAttempt{
			answer(wire.ErrPermissionDenied), answer(wire.ErrNoPath), answer(wire.ErrRemoteDCUnreachable), answer(`no key "No cluster leader"`),
			{err: rpc.MarkUnfit(io.EOF)}, {err: rpc.MarkNotSent(rpc.MarkUnfit(io.EOF))},
		}},
		unknownCaller: {always(introduce), false, []failedAttempt{answer(wire.ErrUnknownCaller)}},
		refused:       {[3]step{backOff, backOff, resume}, true, []failedAttempt{answer(wire.ErrNoLeader), answer(wire.ErrBusy)}},
		noMemory:      {[3]step{awaitTurn, awaitTurn, resume}, false, []failedAttempt{answer(wire.ErrNoMemory)}},
		lookupRefused: {[3]step{fail, fail, fail}, true, []failedAttempt{{err: rpc.RemoteError(wire.ErrBusy), isLookup: true}}},
		cutOff:        {[3]step{backOff, backOff, findLeader}, false, []failedAttempt{answer(wire.ErrCutOff), answer(wire.ErrCutOffStale)}},
		unavailable: {[3]step{tryNext, tryNext, resume}, true, []failedAttempt{
			answer(wire.ErrStopping), {err: noConnection}, {err: rpc.MarkNotSent(rpc.MarkLost(io.EOF))}, {err: silentDial, moves: maxMoves},
		}},
		movedUnsent: {always(move), false, []failedAttempt{{err: silentDial}, {err: silentDial, allDown: true}}},
		movedSent:   {[3]step{fail, move, move}, false, []failedAttempt{{err: rpc.MarkLost(rpcclient.ErrSilentServer), moves: maxMoves - 1}}},
		answerLost: {[3]step{fail, tryNext, resume}, true, []failedAttempt{
			{err: rpc.MarkLost(io.EOF)}, {err: rpc.MarkLost(rpcclient.ErrSilentServer), moves: maxMoves}, {err: io.ErrNoProgress},
		}},
		leaderLost: {[3]step{fail, backOff, resume}, true, []failedAttempt{
			{err: rpc.RemoteError(rpc.InDoubtError(wire.ErrNoLeader).Error())}, answer("rpc error making call: EOF"),
		}},
	} {
		if len(row.examples) == 0 {
			t.Errorf("failure %d has no example", want)
		}
		for _, a := range row.examples {
			if got := a.classify(); got != failure(want) {
				t.Errorf("%+v is failure %d, want %d", a, got, want)
			}
			for column, wantStep := range row.steps {
				a.repeatable, a.waited = column > 0, column > 1
				if next, demote := a.nextStep(); next != wantStep || demote != row.demote {
					t.Errorf("%+v: step %d and demote %t, want %d and %t", a, next, demote, wantStep, row.demote)
				}
			}
		}
	}
}

// Whatever else is true of an attempt, a call that may have run is sent again only if it is repeatable.
func TestNoCallRunsTwice(t *testing.T) {
	t.Parallel()
	mayHaveRun := []error{
		rpc.MarkLost(io.EOF), rpc.MarkLost(rpcclient.ErrSilentServer), rpc.MarkUnfit(io.EOF), context.Canceled, rpc.RemoteError(wire.ErrOutcomeUnknown),
	}
	for _, text := range []string{
		"rpc error making call: EOF", "rpc error making call: stream closed", "shutdown waiting for leader",
		"leadership lost while committing log", "raft is already shutdown",
	} {
		mayHaveRun = append(mayHaveRun, rpc.RemoteError(text))
	}
	for _, err := range mayHaveRun {
		for bits := range 1 << 6 {
			has := func(i int) bool { return bits>>i&1 == 1 }
			a := failedAttempt{
				err: err, waited: has(0), cancelled: has(1), timedOut: has(2), overdue: has(3), allDown: has(4), moves: bits >> 5 * maxMoves,
			}
			if next, _ := a.nextStep(); next != fail && next != giveUp {
				t.Errorf("%+v: step %d", a, next)
			}
		}
	}
}
