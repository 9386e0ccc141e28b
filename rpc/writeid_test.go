package rpc

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

func TestAServerTakesTheIDOrDoesNotKnowTheMethod(t *testing.T) {
	t.Parallel()
	id := WriteID{Key: [16]byte{1}, Secret: [16]byte{2}, After: 3, Datacenter: "dc4", InDoubt: true}
	for method, facts := range wire.Methods {
		serviceMethod, encoded := EncodeWriteID(method, &id)
		if _, known := wire.Methods[serviceMethod]; known {
			t.Errorf("a server without IDs would run %s", serviceMethod)
		}
		name, got := DecodeWriteID(serviceMethod, encoded)
		if taken := got != nil && *got == id; taken != facts.TakesWriteID || taken != (name == method) {
			t.Errorf("%s is read as %s, %+v", method, name, got)
		}
		if name, _ := DecodeWriteID(serviceMethod, encoded[:datacenterAt-1]); name == method {
			t.Errorf("%s runs with a truncated ID", method)
		}
	}
}

// fakeWriter returns a Writer whose writes go to send.
func fakeWriter(send func(*WriteID) error) *Writer {
	return &Writer{ServersTakeIDs: func() bool { return true }, Send: func(ctx context.Context, method string, _, reply any) error {
		if mark, ok := reply.(*wire.WriteMark); ok {
			mark.TakesIDs = true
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
			w := fakeWriter(func(id *WriteID) error {
				if id == nil {
					sentWithoutID = true
					return nil
				}
				if lostBy == "agent" {
					id.NoteAttempt(MarkLost(io.EOF))
				}
				atServer := *id
				answer := RemoteError(ErrorText(atServer.Serve(t.Context(), "", func(context.Context) error {
					if lostBy == "server" {
						atServer.NoteAttempt(MarkLost(io.EOF))
					}
					return RemoteError(refusal)
				})))
				id.NoteStatus(atServer.Status())
				id.NoteAttempt(answer)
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

// No write begins with an expired mark, however many begin at once. An agent asks for a mark only if no response has brought one.
func TestWritesBeginWithARecentMark(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pause       time.Duration
		olderServer bool // its responses have no status
		asks        bool
	}{
		"quiet":               {pause: markLifetime, asks: true},
		"busy":                {pause: markLifetime / 2},
		"busy, older servers": {pause: markLifetime / 2, olderServer: true, asks: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			const roundTrip = time.Millisecond
			var asked atomic.Int64
			committed := func() uint64 { return uint64(time.Now().UnixNano()) }
			w := &Writer{ServersTakeIDs: func() bool { return true }, Send: func(ctx context.Context, method string, _, reply any) error {
				id := WriteIDOf(ctx, method)
				if id != nil && time.Duration(committed()-id.After) > markLifetime {
					t.Errorf("%s: a write has a mark that is %v old", name, time.Duration(committed()-id.After))
				}
				time.Sleep(roundTrip)
				if id == nil {
					asked.Add(1)
					*reply.(*wire.WriteMark) = wire.WriteMark{TakesIDs: true, Index: committed()}
				} else if !c.olderServer {
					id.NoteStatus((&WriteID{Committed: committed()}).Status())
				}
				return nil
			}}
			burst := func() {
				var writes sync.WaitGroup
				for range 20 {
					writes.Go(func() { w.Call(t.Context(), wire.MethodKVSApply, &wire.KVSRequest{}, nil) })
				}
				writes.Wait()
			}
			burst()
			asked.Store(0)
			for range 10 {
				time.Sleep(c.pause)
				burst()
			}
			if asks := asked.Load() > 0; asks != c.asks {
				t.Errorf("%s: %d calls of Status.WriteMark", name, asked.Load())
			}
		})
	}
}
