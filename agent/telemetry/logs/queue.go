package logs

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
)

const (
	// queueBytes is the size of the lines that may wait for one output.
	queueBytes = 4 << 20
	// batchBytes is the most that a queue with batches writes at once, unless one line is longer.
	batchBytes = 256 << 10
	// retryPause is the time between attempts to write to an output that fails.
	retryPause = time.Second
	// Flush gives up on an output that takes no line for flushStall, and on a slow one after
	// flushTimeout.
	flushStall   = 2 * time.Second
	flushTimeout = 10 * time.Second
)

// Queue is a writer that never waits. A goroutine writes its lines to an output, in order. If
// the output is stuck or fails, up to queueBytes of lines wait for it, and later ones are dropped
// and counted. It is safe for concurrent use.
type Queue struct {
	name  string
	out   io.Writer     // an hclog.LevelWriter also gets the level of each line
	retry chan struct{} // has a value if a failed write is to be repeated at once

	// These are set before the first line.
	limit  int           // of size
	batch  int           // lines are joined up to this size; 0 if each is written by itself
	linger time.Duration // how long a batch waits for more lines

	mu       sync.Mutex   // guards the fields below; never held while the queue writes or logs
	log      hclog.Logger // hears about failures and dropped lines
	lines    []line       // unless held, the goroutine runs while there are any, and removes each after writing it
	size     int          // of lines
	dropped  int          // lines since the queue became full; 0 if it takes lines
	written  uint64       // bytes since the beginning
	failure  error        // of the last write
	givenUp  bool         // Flush has waited in vain, and nothing was written since
	held     bool         // see Hold
	closed   bool
	progress chan struct{} // nil, or closed after the next write
}

type line struct {
	level hclog.Level
	text  []byte
	open  bool              // a batch that takes more lines
	room  *[batchBytes]byte // from batches; nil if text is elsewhere
}

var batches = sync.Pool{New: func() any { return new([batchBytes]byte) }}

const linesDropped = "log lines were dropped, because an output did not take them"

// NewQueue returns a queue for out. The log and the metrics call the output by name. The caller
// must close the queue, which does not close out.
func NewQueue(name string, out io.Writer) *Queue {
	return &Queue{name: name, out: out, limit: queueBytes, retry: make(chan struct{}, 1), log: hclog.NewNullLogger()}
}

func (q *Queue) reportTo(log hclog.Logger) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.log, q.failure = log.With("output", q.name), nil // log has not heard of an earlier failure
}

// Write queues one line. It never fails.
func (q *Queue) Write(p []byte) (int, error) { return q.LevelWrite(hclog.Info, p) }

// LevelWrite implements hclog.LevelWriter.
func (q *Queue) LevelWrite(level hclog.Level, p []byte) (int, error) {
	q.add(level, p, false)
	return len(p), nil
}

// add queues one line, with always also if the queue is full. It returns what q.written is once the line
// is written, or 0 if it was dropped.
func (q *Queue) add(level hclog.Level, p []byte, always bool) uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	last := len(q.lines) - 1
	switch {
	case q.closed:
		return 0
	case !always && (q.dropped > 0 || q.size >= q.limit):
		countDropped(q.name)
		if q.dropped++; q.dropped == 1 {
			// The caller holds the lock of the logger.
			go q.log.Error("an output of the log does not take its lines, so new ones are dropped: check its reader or its disk")
		}
		return 0
	case last >= 0 && q.lines[last].open && len(q.lines[last].text)+len(p) <= q.batch:
		q.lines[last].text = append(q.lines[last].text, p...)
	case q.batch == batchBytes && len(p) < batchBytes:
		room := batches.Get().(*[batchBytes]byte)
		q.lines = append(q.lines, line{text: append(room[:0], p...), open: true, room: room})
	default:
		q.lines = append(q.lines, line{level: level, text: bytes.Clone(p), open: q.batch > 0})
	}
	q.size += len(p)
	if last < 0 && !q.held {
		go q.drain()
	}
	return q.written + uint64(q.size)
}

// Hold keeps lines in the queue until Release or Flush. It first flushes those that are there.
func (q *Queue) Hold() {
	q.Flush()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held = len(q.lines) == 0 // the goroutine cannot be stopped if it is stuck
}

// Release ends a Hold, and writes first before the lines that were held. Without a Hold, first is
// queued behind all others.
func (q *Queue) Release(first string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	start, at := q.held || len(q.lines) == 0, len(q.lines)
	if q.held {
		q.held, at = false, 0
	}
	if first != "" && !q.closed {
		q.lines, q.size = slices.Insert(q.lines, at, line{level: hclog.Info, text: []byte(first)}), q.size+len(first)
	}
	if start && len(q.lines) > 0 {
		go q.drain()
	}
}

func countDropped(output string) {
	metrics.IncrCounterWithLabels([]string{"agent", "log", "dropped"}, 1, []metrics.Label{{Name: "output", Value: output}})
}

// drain writes lines until there are none, or until the queue is closed.
func (q *Queue) drain() {
	for {
		q.mu.Lock()
		if q.linger > 0 && len(q.lines) == 1 {
			q.mu.Unlock()
			time.Sleep(q.linger)
			q.mu.Lock()
		}
		q.lines[0].open = false
		next, closed := q.lines[0], q.closed
		q.mu.Unlock()
		if closed {
			return
		}
		n, err := writeLevel(q.out, next.level, next.text)
		q.account(n, err)
		if !q.advance(err) {
			return
		}
		if err != nil {
			select {
			case <-q.retry:
			case <-time.After(retryPause):
			}
		}
	}
}

func writeLevel(w io.Writer, level hclog.Level, p []byte) (int, error) {
	if lw, ok := w.(hclog.LevelWriter); ok {
		return lw.LevelWrite(level, p)
	}
	return w.Write(p)
}

// account takes n written bytes from the first line, and logs if the output has begun to fail or
// works again. A full queue takes lines again when it is half empty, so that the log has one gap,
// and the number of dropped lines stands there.
func (q *Queue) account(n int, err error) {
	q.mu.Lock()
	log, failed, dropped := q.log, q.failure != nil, 0
	q.lines[0].text, q.size, q.failure = q.lines[0].text[n:], q.size-n, err
	q.written += uint64(n)
	if err == nil && q.size <= q.limit/2 {
		dropped, q.dropped = q.dropped, 0
	}
	q.mu.Unlock()
	switch {
	case err != nil && !failed:
		log.Error("cannot write to an output of the log, and will try again", "error", err)
	case dropped > 0:
		log.Error(linesDropped, "lines", dropped)
	case err == nil && failed:
		log.Info("an output of the log works again")
	}
}

// advance removes the first line unless its write has failed, and wakes Flush. It reports whether
// there is more to write.
func (q *Queue) advance(err error) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil {
		if room := q.lines[0].room; room != nil {
			batches.Put(room)
		}
		q.lines[0] = line{}
		q.lines, q.givenUp = q.lines[1:], false
	}
	if q.progress != nil {
		close(q.progress)
		q.progress = nil
	}
	return len(q.lines) > 0
}

// Flush waits until all lines are written. It gives up if the output fails once more, is stuck
// or is too slow. After that it does not wait again until the output has taken a line.
func (q *Queue) Flush() {
	q.Release("")
	timeout := time.After(flushTimeout)
	for progress := q.awaited(false); progress != nil; {
		select {
		case <-progress:
			progress = q.awaited(true)
			continue
		case <-time.After(flushStall):
		case <-timeout:
		}
		q.mu.Lock()
		q.givenUp = true
		q.mu.Unlock()
		return
	}
}

// awaited returns a channel that is closed after the next write, or nil if there is no reason to
// wait for one. tried says whether the caller has waited for a write already.
func (q *Queue) awaited(tried bool) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) == 0 || q.givenUp || q.closed || q.failure != nil && tried {
		return nil
	}
	return q.nextWriteLocked()
}

// nextWriteLocked returns a channel that is closed after the next write. A write that has failed is repeated at once.
func (q *Queue) nextWriteLocked() <-chan struct{} {
	if q.failure != nil {
		q.retryNow()
	}
	if q.progress == nil {
		q.progress = make(chan struct{})
	}
	return q.progress
}

func (q *Queue) retryNow() {
	select {
	case q.retry <- struct{}{}:
	default:
	}
}

// Close flushes the queue, and discards later lines. A write that is stuck cannot be
// interrupted, so its goroutine may outlive Close.
func (q *Queue) Close() {
	q.Flush()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.retryNow()
}

// idle reports whether all lines are written.
func (q *Queue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.lines) == 0
}
