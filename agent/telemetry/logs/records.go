package logs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// recordBytes limits the total size of the lines (records) that wait in the queue of one file.
	recordBytes = 32 << 20
	// recordLinger is how long a batch waits for more records before it is written.
	recordLinger = 25 * time.Millisecond
	// awaitTimeout is how long Await waits for a file that is stuck.
	awaitTimeout = 5 * time.Second
)

// RecordOptions describe a file for OpenRecords.
type RecordOptions struct {
	FileOptions             // Path is used as it is. It may be /dev/stdout or /dev/stderr
	Mode        fs.FileMode // 0 means 0600 for new files, and no change for existing files
	Sync        bool        // write at once, and through to the disk
}

// Records is a queue for a file whose lines are read by programs. It writes lines in batches, and never leaves a
// partial line in a file. It is safe for concurrent use.
type Records struct {
	q       *Queue
	file    *file         // nil for a standard stream
	overdue atomic.Uint64 // the position of the last line for which Await timed out
}

// OpenRecords opens a file, and creates its folder if needed. name identifies the file in the log and in metrics. The
// caller must close the result.
func OpenRecords(name string, o RecordOptions, log hclog.Logger) (*Records, error) {
	r := &Records{}
	if stream := standardStream(o.Path); stream != nil {
		r.q = NewQueue(name, stream)
	} else {
		// With O_NONBLOCK, opening a named pipe without a reader fails instead of blocking.
		r.file = &file{opts: o.FileOptions, log: log, name: name, flags: syscall.O_NONBLOCK,
			mode: cmp.Or(o.Mode, 0o600), chmod: o.Mode != 0}
		if o.Sync {
			r.file.flags |= os.O_SYNC
		}
		if err := r.file.makeFolder(); err != nil {
			return nil, err
		}
		if err := r.file.ensureOpen(); err != nil {
			return nil, err
		}
		r.q = NewQueue(name, wholeLines{r.file})
	}
	r.q.limit, r.q.batch = recordBytes, batchBytes
	if o.Bytes > 0 {
		// A file is rotated only between two batches, so a batch must be small compared with the maximum size of the file.
		r.q.batch = min(batchBytes, o.Bytes/8+1)
	}
	if !o.Sync {
		r.q.linger = recordLinger
	}
	r.q.reportTo(log)
	// A crash of the machine may have left a partial line. End it, so that the next record has a line of its own.
	if r.file != nil && endsInMidLine(o.Path, r.file.info) {
		r.AddEvenIfFull([]byte("\n"))
	}
	return r, nil
}

// standardStream returns the stream that path names, or nil. Such a path is a symlink, and cannot be
// opened if the stream is a socket, as under systemd.
func standardStream(path string) *os.File {
	switch path {
	case "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1":
		return os.Stdout
	case "/dev/stderr", "/dev/fd/2", "/proc/self/fd/2":
		return os.Stderr
	}
	return nil
}

// CheckRecords returns an error if OpenRecords would, or if the folder is missing. It leaves no file behind.
func CheckRecords(path string) error {
	info, err := os.Lstat(path)
	switch {
	case standardStream(path) != nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		f, err := os.CreateTemp(filepath.Dir(path), ".check")
		if err != nil {
			return fmt.Errorf("cannot create %s: %w", path, cmp.Or(errors.Unwrap(err), err))
		}
		f.Close()
		return os.Remove(f.Name())
	case err != nil:
		return err
	case info.Mode()&fs.ModeNamedPipe != 0: // a test open and close would look like EOF to its reader
		return nil
	}
	f := &file{opts: FileOptions{Path: path}}
	defer f.Close()
	return f.ensureOpen()
}

func endsInMidLine(path string, info fs.FileInfo) bool {
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var last [1]byte
	_, err = f.ReadAt(last[:], info.Size()-1)
	return err == nil && last[0] != '\n'
}

// wholeLines truncates the partial line that a write to a full disk leaves. Otherwise the next attempt would write only
// the rest of the line, perhaps at the start of a new file, because operators remove files to free space.
type wholeLines struct{ *file }

func (w wholeLines) Write(p []byte) (int, error) {
	n, err := w.file.Write(p)
	if err == nil || n == 0 {
		return n, err
	}
	whole := bytes.LastIndexByte(p[:n], '\n') + 1
	if info, statErr := w.f.Stat(); statErr == nil && w.f.Truncate(info.Size()-int64(n-whole)) == nil {
		n = whole
	}
	return n, err
}

// Add queues one line, and never blocks. It returns the position of the line for Await, or 0 if the line was dropped.
// A position is the number of bytes that were queued up to the end of the line.
func (r *Records) Add(line []byte) uint64 { return r.q.add(hclog.Info, line, dropLine) }

// AddEvenIfFull is like Add, and queues the line beyond the size limit of the queue.
func (r *Records) AddEvenIfFull(line []byte) uint64 { return r.q.add(hclog.Info, line, exceedLimit) }

// Await waits until the line at a position is written. After an error, the line stays in the queue.
func (r *Records) Await(ctx context.Context, position uint64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, awaitTimeout, errStuck)
	defer cancel()
	for hasWaited := false; ; hasWaited = true {
		progress, err := r.checkWritten(position, hasWaited)
		if progress == nil {
			return err
		}
		select {
		case <-progress:
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), errStuck) {
				r.overdue.Store(position)
			}
			return context.Cause(ctx)
		}
	}
}

var errStuck = fmt.Errorf("the file has not taken the line within %s", awaitTimeout)

// Failing reports whether the file fails, is stuck, or is so slow that lines are dropped.
func (r *Records) Failing() bool {
	q := r.q
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.failure != nil || q.dropped > 0 || q.written < r.overdue.Load()
}

// checkWritten returns a nil channel and the result for Await, if the line at position is written or has failed. Otherwise it
// returns a channel that is closed after the next write. hasWaited says whether Await has already waited for a write: an older
// failure is ignored until the write has been tried again.
func (r *Records) checkWritten(position uint64, hasWaited bool) (<-chan struct{}, error) {
	q := r.q
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case position == 0: // Add has dropped the line
		q.retryNow()
		return nil, cmp.Or(q.failure, errors.New("too many lines wait for the file"))
	case q.written >= position:
		return nil, nil
	case q.failure != nil && hasWaited:
		return nil, q.failure
	}
	return q.nextWriteLocked(), nil
}

// Close writes the last lines, as Queue.Flush does, and closes the file. It logs how many lines are lost.
func (r *Records) Close() {
	q := r.q
	q.Close()
	if q.idle() && r.file != nil { // otherwise the goroutine of the queue may still use it
		r.file.Close()
	}
	q.mu.Lock()
	log, lost := q.log, q.dropped
	for _, l := range q.lines {
		lost += bytes.Count(l.text, []byte("\n"))
	}
	q.mu.Unlock()
	if lost > 0 {
		log.Error(linesDropped, "lines", lost)
	}
}
