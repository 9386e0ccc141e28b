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
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// recordBytes is the size of the records that may wait for one file.
	recordBytes = 32 << 20
	// recordLinger is how long records wait for others, so that one write takes many.
	recordLinger = 25 * time.Millisecond
	// awaitTimeout is how long Await waits for a file that is stuck.
	awaitTimeout = 5 * time.Second
)

// RecordOptions describe a file for OpenRecords.
type RecordOptions struct {
	FileOptions             // Path is used as it is. It may be /dev/stdout or /dev/stderr
	Mode        fs.FileMode // 0 means 0600 for new files, and no change for others
	Sync        bool        // write at once, and through to the disk
}

// Records is a queue for a file whose lines are read by programs. It writes many lines at once,
// and leaves no half line in a file. It is safe for concurrent use.
type Records struct {
	q    *Queue
	file *file // nil for a standard stream
}

// OpenRecords opens a file, and returns an error if it cannot. The log and the metrics call the
// file by name. The caller must close the result.
func OpenRecords(name string, o RecordOptions, log hclog.Logger) (*Records, error) {
	r := &Records{}
	if stream := standardStream(o.Path); stream != nil {
		r.q = NewQueue(name, stream)
	} else {
		r.file = &file{opts: o.FileOptions, log: log, name: name, flags: syscall.O_NONBLOCK, mode: cmp.Or(o.Mode, 0o600), chmod: o.Mode != 0}
		if o.Sync {
			r.file.flags |= os.O_SYNC
		}
		if err := r.file.follow(); err != nil {
			return nil, err
		}
		r.q = NewQueue(name, wholeLines{r.file})
	}
	r.q.limit, r.q.batch = recordBytes, batchBytes
	if o.Bytes > 0 {
		r.q.batch = min(batchBytes, o.Bytes/8+1) // a file is rotated between two batches
	}
	if !o.Sync {
		r.q.linger = recordLinger
	}
	r.q.reportTo(log)
	if r.file != nil && endsInMidLine(o.Path, r.file.info) { // after a crash of the machine
		r.Add([]byte("\n"), true)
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

// CheckRecords returns an error if OpenRecords would. It leaves no file behind.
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
	case info.Mode()&fs.ModeNamedPipe != 0: // its reader would take a trial for the end
		return nil
	}
	f := &file{opts: FileOptions{Path: path}}
	defer f.Close()
	return f.follow()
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

// wholeLines takes back the part of a line that a full disk has accepted. Otherwise the rest could
// begin another file, because people remove files to make room.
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

// Add queues one line, and never waits. It returns the position of the line for Await, or 0 if the
// line was dropped. With always, a full queue takes the line, too.
func (r *Records) Add(line []byte, always bool) uint64 { return r.q.add(hclog.Info, line, always) }

// Await waits until the line at a position is written. After an error, the line stays in the queue.
func (r *Records) Await(ctx context.Context, position uint64) error {
	ctx, cancel := context.WithTimeoutCause(ctx, awaitTimeout, fmt.Errorf("the file has not taken the line within %s", awaitTimeout))
	defer cancel()
	for tried := false; ; tried = true {
		progress, err := r.reached(position, tried)
		if progress == nil {
			return err
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// reached returns the result for Await, or a channel that is closed after the next write.
func (r *Records) reached(position uint64, tried bool) (<-chan struct{}, error) {
	q := r.q
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case position == 0:
		q.retryNow()
		return nil, cmp.Or(q.failure, errors.New("too many lines wait for the file"))
	case q.written >= position:
		return nil, nil
	case q.failure != nil && tried:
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
