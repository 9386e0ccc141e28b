package rpc_test

import (
	"context"
	"errors"
	"io"
	"testing"

	"lictor/rpc"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// fakeWriter returns a Writer whose writes go to send.
func fakeWriter(send func(*rpc.WriteID) error) *rpcroute.Writer {
	return &rpcroute.Writer{ServersTakeIDs: func() bool { return true }, Send: func(ctx context.Context, method string, _, reply any) error {
		if mark, ok := reply.(*wire.WriteMark); ok {
			mark.TakesIDs = true
			return nil
		}
		return send(rpc.WriteIDOf(ctx, method))
	}}
}

// Each refusal follows a copy that was lost by the first agent, by a server on the way, or by nobody.
func TestAWriteInDoubtIsNeverSentWithoutItsID(t *testing.T) {
	t.Parallel()
	for _, refusal := range append(rpc.NotRunErrors(), wire.ErrPermissionDenied) {
		for _, lostBy := range []string{"agent", "server", "nobody"} {
			sentWithoutID := false
			w := fakeWriter(func(id *rpc.WriteID) error {
				if id == nil {
					sentWithoutID = true
					return nil
				}
				if lostBy == "agent" {
					id.NoteAttempt(rpc.MarkLost(io.EOF))
				}
				atServer := *id
				answer := rpc.RemoteError(rpc.ErrorText(atServer.Serve(t.Context(), "", func(context.Context) error {
					if lostBy == "server" {
						atServer.NoteAttempt(rpc.MarkLost(io.EOF))
					}
					return rpc.RemoteError(refusal)
				})))
				id.NoteStatus(atServer.Status())
				id.NoteAttempt(answer)
				return answer
			})
			err := w.Call(t.Context(), wire.MethodKVSApply, &wire.KVSRequest{}, nil)
			inDoubt, refusesID := lostBy != "nobody", refusal == wire.ErrWriteIDRefused || wire.LacksMethod(refusal)
			if sentWithoutID != (refusesID && !inDoubt) || errors.Is(err, wire.ErrOutcomeUnknown) != inDoubt || inDoubt && rpc.Retryable(err) {
				t.Errorf("%q, with a copy lost by %s: sent without ID: %t, error: %v", refusal, lostBy, sentWithoutID, err)
			}
		}
	}
}
