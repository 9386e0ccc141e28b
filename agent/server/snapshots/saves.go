package snapshots

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/limit"
)

// maxSaves is how many snapshots can be saved at the same time. Each of them keeps a copy
// of the whole state on disk until its reader has received it.
const maxSaves = 8

// errSlowSave means that a save was ended to make room for another one.
var errSlowSave = errors.New("this was the slowest save in progress, and was canceled to make room for another: try again")

// saves tracks the snapshots that are being saved, and limits their number. If a new save waits too long for a free
// slot, the slowest running save is aborted. So slow readers cannot prevent backups.
type saves struct {
	slots chan struct{} // semaphore with one slot for each save

	mu   sync.Mutex // guards open
	open map[*saveReader]struct{}
}

func newSaves() *saves {
	return &saves{slots: make(chan struct{}, maxSaves), open: map[*saveReader]struct{}{}}
}

// acquireSlot waits for a free slot, and returns a function that releases the slot. While it waits, it regularly aborts the
// slowest running save.
func (s *saves) acquireSlot(ctx context.Context, abortEvery time.Duration, onLimit limit.Reporter) (release func(), err error) {
	for {
		select {
		case s.slots <- struct{}{}:
			return func() { <-s.slots }, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(abortEvery):
			onLimit.Refused(limit.SnapshotSaves, nil)
			s.abortSlowest()
		}
	}
}

// abortSlowest aborts the save whose reader has received the fewest bytes per second.
func (s *saves) abortSlowest() {
	s.mu.Lock()
	defer s.mu.Unlock()
	var slowest *saveReader
	for save := range s.open {
		if slowest == nil || save.speed() < slowest.speed() {
			slowest = save
		}
	}
	if slowest != nil {
		delete(s.open, slowest)
		slowest.w.CloseWithError(errSlowSave)
	}
}

// send runs write in a goroutine, and returns a reader of its output. It calls done when the reader has received
// everything, or when the save has ended in another way.
func (s *saves) send(ctx context.Context, write func(io.Writer) error, done func()) io.ReadCloser {
	r, w := io.Pipe()
	save := &saveReader{PipeReader: r, w: w, startedAt: time.Now()}
	save.stop = context.AfterFunc(ctx, func() { r.CloseWithError(ctx.Err()) })
	s.mu.Lock()
	s.open[save] = struct{}{}
	s.mu.Unlock()
	go func() {
		defer done()
		w.CloseWithError(write(w)) // if write succeeds, the reader gets io.EOF
		s.mu.Lock()
		delete(s.open, save)
		s.mu.Unlock()
	}()
	return save
}

// saveReader is the reader of one save.
type saveReader struct {
	*io.PipeReader
	w         *io.PipeWriter
	stop      func() bool // stops watching the context that was passed to send
	startedAt time.Time
	bytesRead atomic.Int64
}

func (s *saveReader) Read(p []byte) (int, error) {
	n, err := s.PipeReader.Read(p)
	s.bytesRead.Add(int64(n))
	return n, err
}

func (s *saveReader) speed() float64 {
	return float64(s.bytesRead.Load()) / time.Since(s.startedAt).Seconds()
}

func (s *saveReader) Close() error {
	s.stop()
	return s.PipeReader.Close()
}
