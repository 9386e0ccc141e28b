package route

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// No write begins with an expired mark, however many begin at once. An agent asks for a mark only if no response has brought one.
func TestWritesBeginWithARecentMark(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		pause    time.Duration
		noStatus bool // the responses have no status
		asks     bool
	}{
		"quiet":           {pause: markLifetime, asks: true},
		"busy":            {pause: markLifetime / 2},
		"busy, no status": {pause: markLifetime / 2, noStatus: true, asks: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			const roundTrip = time.Millisecond
			var asked atomic.Int64
			committed := func() uint64 { return uint64(time.Now().UnixNano()) }
			w := &Writer{ServersTakeIDs: func() bool { return true }, Send: func(ctx context.Context, method string, _, reply any) error {
				id := rpc.WriteIDOf(ctx, method)
				if id != nil && time.Duration(committed()-id.After) > markLifetime {
					t.Errorf("%s: a write has a mark that is %v old", name, time.Duration(committed()-id.After))
				}
				time.Sleep(roundTrip)
				if id == nil {
					asked.Add(1)
					*reply.(*wire.WriteMark) = wire.WriteMark{TakesIDs: true, Index: committed()}
				} else if !c.noStatus {
					id.NoteStatus((&rpc.WriteID{Committed: committed()}).Status())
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
