package logs

import (
	"bytes"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/internal/sleep"
)

const (
	// queueBytes is the size of the lines that may wait for one output.
	queueBytes = 4 << 20
	// batchBytes is the largest batch that a queue writes at once, unless a single line is longer.
	batchBytes = 256 << 10
	// retryPause is the time between attempts to write to an output that fails.
	retryPause = time.Second
	// Flush gives up if the output accepts no line for flushStall, or after flushTimeout in total.
	flushStall   = 2 * time.Second
	flushTimeout = 10 * time.Second
)

// Queue is a writer that never blocks. A goroutine writes its lines to an output, in order. If the output is stuck or
// fails, up to queueBytes of lines are queued, and further lines are dropped and counted. Queued lines are lost if the
// agent is killed or crashes. It is safe for concurrent use.
type Queue struct {
	name  string
	out   io.Writer     // an hclog.LevelWriter also gets the level of each line
	retry chan struct{} // signaled to retry a failed write at once

	// These are set before the first line.
	limit  int           // the queue is full when size reaches this
	batch  int           // lines are joined up to this size; 0 if each is written by itself
	linger time.Duration // how long a batch waits for more lines

	mu       sync.Mutex   // guards the fields below; never held while the queue writes or logs
	log      hclog.Logger // receives reports of failures and dropped lines
	lines    []line       // drain runs while there are lines, unless paused is set; it removes each line after writing it
	size     int          // total bytes in lines
	dropped  int          // lines dropped since the queue became full; 0 while it accepts lines
	written  uint64       // total bytes that the output has accepted
	failure  error        // the error of the last write, or nil
	givenUp  bool         // Flush timed out, and nothing has been written since
	paused   bool         // lines are queued but not written: see Hold
	closed   bool
	progress sleep.Signal // raised after each write
}

// line is one write to the output: a single line, or a batch of lines if the queue joins them.
type line struct {
	level  hclog.Level
	text   []byte
	open   bool              // a batch that takes more lines
	buffer *[batchBytes]byte // the pooled buffer that holds text; nil if text is not pooled
}

var batches = sync.Pool{New: func() any { return new([batchBytes]byte) }}

const linesDropped = "log lines were dropped, because an output did not take them"

// NewQueue returns a queue for out. name identifies the output in the log and in metrics. The caller must close the
// queue, which does not close out.
func NewQueue(name string, out io.Writer) *Queue {
	return &Queue{name: name, out: out, limit: queueBytes, retry: make(chan struct{}, 1), log: hclog.NewNullLogger()}
}

func (q *Queue) reportTo(log hclog.Logger) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.log = log.With("output", q.name)
	q.failure = nil // so that an earlier failure is reported to the new log
}

// Write queues one line. It never fails.
func (q *Queue) Write(p []byte) (int, error) { return q.LevelWrite(hclog.Info, p) }

// LevelWrite implements hclog.LevelWriter.
func (q *Queue) LevelWrite(level hclog.Level, p []byte) (int, error) {
	q.add(level, p, dropLine)
	return len(p), nil
}

// overflow says what happens to a line if the queue is full.
type overflow int

const (
	dropLine overflow = iota
	exceedLimit
)

// add queues one line. It returns the value that q.written will have once the line is written, or 0 if the line was dropped.
func (q *Queue) add(level hclog.Level, p []byte, ifFull overflow) uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	last := len(q.lines) - 1
	full := q.dropped > 0 || q.size >= q.limit // after a drop, the queue counts as full until it is half empty
	switch {
	case q.closed:
		return 0
	case full && ifFull == dropLine:
		countDropped(q.name)
		q.dropped++
		if q.dropped == 1 {
			// Log from a goroutine, because the caller holds the lock of the logger.
			go q.log.Error("a log output is blocked, so new lines are dropped: check its reader or its disk")
		}
		return 0
	case last >= 0 && q.lines[last].open && len(q.lines[last].text)+len(p) <= q.batch: // the line fits into the last batch
		q.lines[last].text = append(q.lines[last].text, p...)
	case q.batch == batchBytes && len(p) < batchBytes: // start a batch in a pooled buffer
		buffer := batches.Get().(*[batchBytes]byte)
		q.lines = append(q.lines, line{text: append(buffer[:0], p...), open: true, buffer: buffer})
	default: // a line by itself, or the start of a batch for which a pooled buffer has the wrong size
		q.lines = append(q.lines, line{level: level, text: bytes.Clone(p), open: q.batch > 0})
	}
	q.size += len(p)
	if last < 0 && !q.paused { // the queue was empty, so no goroutine drains it
		go q.drain()
	}
	return q.written + uint64(q.size)
}

// Hold flushes the queue, and then pauses it: new lines are queued, but not written, until Release or Flush.
func (q *Queue) Hold() {
	q.Flush()
	q.mu.Lock()
	defer q.mu.Unlock()
	// If lines are left, drain is stuck and cannot be stopped, so the queue is not paused.
	q.paused = len(q.lines) == 0
}

// Release ends a Hold. The preamble is written before the lines that were queued since Hold. If the queue is not paused, the
// preamble goes to the end of the queue.
func (q *Queue) Release(preamble string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	drainRuns := !q.paused && len(q.lines) > 0
	position := len(q.lines)
	if q.paused {
		position = 0
	}
	q.paused = false
	if preamble != "" && !q.closed {
		q.lines = slices.Insert(q.lines, position, line{level: hclog.Info, text: []byte(preamble)})
		q.size += len(preamble)
	}
	if !drainRuns && len(q.lines) > 0 {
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

// account removes n written bytes from the first line, and logs if the output has begun to fail or works again. A full
// queue accepts lines again only when it is half empty, so that the log has a single gap, marked with the number of
// dropped lines.
func (q *Queue) account(n int, err error) {
	q.mu.Lock()
	log := q.log
	wasFailing := q.failure != nil
	q.failure = err
	q.lines[0].text = q.lines[0].text[n:]
	q.size -= n
	q.written += uint64(n)
	dropped := 0
	if err == nil && q.size <= q.limit/2 {
		dropped, q.dropped = q.dropped, 0
	}
	q.mu.Unlock()
	switch {
	case err != nil && !wasFailing:
		log.Error("cannot write to a log output, will try again", "error", err)
	case dropped > 0:
		log.Error(linesDropped, "lines", dropped)
	case err == nil && wasFailing:
		log.Info("a log output works again")
	}
}

// advance removes the first line unless its write has failed, and wakes Flush. It reports whether
// there is more to write.
func (q *Queue) advance(err error) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil {
		if buffer := q.lines[0].buffer; buffer != nil {
			batches.Put(buffer)
		}
		q.lines[0] = line{}
		q.lines = q.lines[1:]
		q.givenUp = false
	}
	q.progress.Raise()
	return len(q.lines) > 0
}

// Flush waits until all lines are written. It gives up if the output fails again, is stuck or is too slow. After a
// timeout, further calls of Flush return at once. They wait again only when the output has accepted another line.
func (q *Queue) Flush() {
	q.Release("")
	timeout := time.After(flushTimeout)
	for progress := q.nextWriteForFlush(); progress != nil; {
		select {
		case <-progress:
			progress = q.nextWriteUnlessFailing()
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

// nextWriteForFlush returns a channel that is closed after the next write, or nil if there is no reason to wait for one.
func (q *Queue) nextWriteForFlush() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.expectsWriteLocked() {
		return nil
	}
	return q.nextWriteLocked()
}

// nextWriteUnlessFailing is like nextWriteForFlush, for a caller that has waited for a write already. It returns nil if that one has failed.
func (q *Queue) nextWriteUnlessFailing() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.expectsWriteLocked() || q.failure != nil {
		return nil
	}
	return q.nextWriteLocked()
}

func (q *Queue) expectsWriteLocked() bool { return len(q.lines) > 0 && !q.givenUp && !q.closed }

// nextWriteLocked returns a channel that is closed after the next write. A write that has failed is repeated at once.
func (q *Queue) nextWriteLocked() <-chan struct{} {
	if q.failure != nil {
		q.retryNow()
	}
	return q.progress.Next()
}

func (q *Queue) retryNow() {
	sleep.Wake(q.retry)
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
