package rpc

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

func TestAServerTakesTheIDOrDoesNotKnowTheMethod(t *testing.T) {
	t.Parallel()
	id := WriteID{Key: [16]byte{1}, Secret: [16]byte{2}, After: 3, Datacenter: "dc4", InDoubt: true}
	for method, facts := range wire.Methods {
		h := newRequestHeader(method, 1, &id)
		if _, known := wire.Methods[h.ServiceMethod]; known {
			t.Errorf("a server without IDs would run %s", h.ServiceMethod)
		}
		name, got := h.parse()
		if taken := got != nil && *got == id; taken != facts.TakesWriteID || taken != (name == method) {
			t.Errorf("%s is read as %s, %+v", method, name, got)
		}
		h.WriteID = h.WriteID[:datacenterAt-1]
		if name, _ := h.parse(); name == method {
			t.Errorf("%s runs with a truncated ID", method)
		}
	}
}

// fakeWriter returns a Writer whose writes go to send, and counts its calls for a mark.
func fakeWriter(marks *int, send func(*WriteID) error) *Writer {
	return &Writer{ServersTakeIDs: func() bool { return true }, Send: func(ctx context.Context, method string, _, reply any) error {
		if mark, ok := reply.(*wire.WriteMark); ok {
			mark.TakesIDs = true
			*marks++
			return nil
		}
		return send(WriteIDOf(ctx, method))
	}}
}

// Each refusal follows a copy that was lost by the first agent, by a server on the way, or by nobody.
func TestAWriteInDoubtIsNeverSentWithoutItsID(t *testing.T) {
	t.Parallel()
	for _, refusal := range slices.Concat(notRun, retryable, []wire.Error{wire.ErrPermissionDenied}) {
		for _, lostBy := range []string{"agent", "server", "nobody"} {
			sentWithoutID := false
			w := fakeWriter(new(int), func(id *WriteID) error {
				if id == nil {
					sentWithoutID = true
					return nil
				}
				if lostBy == "agent" {
					id.noteAttempt(lost{io.EOF})
				}
				atServer := *id
				answer := RemoteError(errorText(atServer.serve(t.Context(), func(context.Context, *Call) error {
					if lostBy == "server" {
						atServer.noteAttempt(lost{io.EOF})
					}
					return RemoteError(refusal)
				}, &Call{})))
				id.noteAttempt(answer)
				return answer
			})
			err := w.Call(t.Context(), wire.MethodKVSApply, &wire.KVSRequest{}, nil)
			inDoubt, refusesID := lostBy != "nobody", refusal == wire.ErrWriteIDRefused || wire.LacksMethod(refusal)
			if sentWithoutID != (refusesID && !inDoubt) || errors.Is(err, wire.ErrOutcomeUnknown) != inDoubt || inDoubt && Retryable(err) {
				t.Errorf("%q, with a copy lost by %s: sent without ID: %t, error: %v", refusal, lostBy, sentWithoutID, err)
			}
		}
	}
}

func TestAMarkIsRenewed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		marks := 0
		w := fakeWriter(&marks, func(*WriteID) error { return nil })
		for i, writes := range []int{writesPerMark, 1, 1} {
			for range writes {
				w.Call(t.Context(), wire.MethodKVSApply, &wire.KVSRequest{}, nil)
			}
			if marks != i+1 {
				t.Fatalf("step %d: %d marks", i, marks)
			}
			time.Sleep(time.Duration(i) * markLifetime)
		}
	})
}
