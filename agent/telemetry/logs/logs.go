// Package logs provides the logger of the agent. It writes to the standard output and, if
// configured, to a rotated file and to syslog. Monitors can listen to it, each with its
// own log level. The caller of a log line never waits for a disk or a reader: each output and
// each monitor has a bounded queue, and lines that do not fit are dropped and counted.
package logs

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// streamBuffer is how many lines are queued for a monitor that does not read them at
// once. Consul has the same limit.
const streamBuffer = 512

// timeFormat is UTC with milliseconds, as Consul prints it.
const timeFormat = "2006-01-02T15:04:05.000Z"

// Log is the logger of the agent, with its monitors. It is safe for concurrent use.
type Log struct {
	hclog.InterceptLogger
	json    bool
	outputs []io.Writer // set by New, never changed
	queues  []*Queue    // the outputs that this Log owns; Close closes them
}

// Options describe where the logger writes, besides the monitors.
type Options struct {
	Level string // as in ParseLevel
	JSON  bool
	// Output is written synchronously, so it must not block. For the standard output it is a Queue, which the caller
	// still owns. The log reports the failures of that queue.
	Output  io.Writer
	File    FileOptions // no file if Path is ""
	Syslog  string      // the facility; "" means no syslog
	Program string      // the tag in syslog, and the base name of the log file if File.Path is a folder; "" means lictor
}

// ParseLevel parses the name of a log level, in upper or lower case. The HTTP API returns
// the text of its error to clients.
func ParseLevel(name string) (hclog.Level, error) {
	switch strings.ToUpper(name) {
	case "WARNING":
		return hclog.Warn, nil
	case "ERR":
		return hclog.Error, nil
	case "TRACE", "DEBUG", "INFO", "WARN", "ERROR":
		return hclog.LevelFromString(name), nil
	}
	return hclog.NoLevel, fmt.Errorf("Unknown log level: %.32s", name)
}

// New returns the logger of the agent. The caller must close it after everything that logs has stopped. New fails
// only for an unknown level. It logs other problems to the outputs that work:
//   - If the file cannot be opened, or no syslog daemon listens, the queue of that output keeps trying.
//   - If the syslog facility is unknown, or the system has no syslog, the agent runs without syslog.
func New(o Options) (*Log, error) {
	level, err := ParseLevel(o.Level)
	if err != nil {
		return nil, err
	}
	l := &Log{json: o.JSON, outputs: []io.Writer{o.Output}}
	l.InterceptLogger = hclog.NewInterceptLogger(loggerOptions((*fanout)(l), level, o.JSON))
	program := cmp.Or(o.Program, "lictor")
	if o.File.Path != "" {
		f := newFile(o.File, program, l)
		if err := f.makeFolder(); err != nil {
			l.Error("cannot create the folder of log_file", "error", err)
		}
		l.add("log_file", f)
	}
	if o.Syslog != "" {
		if w, err := newSyslog(o.Syslog, program); err != nil {
			l.Error("the agent cannot write its log there: correct the setting, and restart the agent", "error", err)
		} else {
			l.add("syslog", w)
		}
	}
	if q, ok := o.Output.(*Queue); ok {
		q.reportTo(l)
	}
	for _, q := range l.queues {
		_, _ = q.Write(nil) // opens the output, even if the log level lets no line through
	}
	return l, nil
}

func (l *Log) add(name string, out io.WriteCloser) {
	q := NewQueue(name, out)
	q.reportTo(l)
	l.outputs, l.queues = append(l.outputs, q), append(l.queues, q)
}

// fanout writes each line to all outputs of a log, also if one fails.
type fanout Log

func (f *fanout) Write(p []byte) (int, error) { return f.LevelWrite(hclog.Info, p) }

func (f *fanout) LevelWrite(level hclog.Level, p []byte) (int, error) {
	for _, w := range f.outputs {
		_, _ = writeLevel(w, level, p)
	}
	return len(p), nil
}

// Close writes the last lines to the log file and syslog, as Queue.Flush does, and closes both.
func (l *Log) Close() {
	var closing sync.WaitGroup
	for _, q := range l.queues {
		closing.Go(q.Flush) // flush all before closing any: each may log the other's failure
	}
	closing.Wait()
	for _, q := range l.queues {
		q.Close()
		if q.idle() { // otherwise its goroutine may still use the output
			q.out.(io.Closer).Close()
		}
	}
}

// CloseFailed closes the log of an agent that failed to start. It first writes the reason to the log file and syslog. It
// skips Options.Output, because the caller prints the reason on the standard error.
func (l *Log) CloseFailed(reason error) {
	for _, q := range l.queues {
		hclog.New(loggerOptions(q, hclog.Error, l.json)).Error("the agent could not start", "error", reason)
	}
	l.Close()
}

// Stream has the lines for one monitor. Close closes C.
type Stream struct {
	C <-chan string // lines without the final newline

	lines   chan<- string // the other end of C
	dropped atomic.Uint64
	stop    func()
	json    bool
}

// Gap returns a line that says how many lines were dropped since the last such line, because C was not read fast
// enough. It returns "" if no lines were dropped, or if the reader has not caught up yet.
func (s *Stream) Gap() string {
	if len(s.C) > 0 || s.dropped.Load() == 0 {
		return ""
	}
	var line strings.Builder
	hclog.New(loggerOptions(&line, hclog.Warn, s.json)).Warn("log lines were dropped, because the monitor reads too slowly",
		"lines", s.dropped.Swap(0))
	return strings.TrimSuffix(line.String(), "\n")
}

// Close ends the stream. It may be called more than once.
func (s *Stream) Close() { s.stop() }

// Monitor returns a stream of all lines with this level or a higher one. The caller must
// close it.
func (l *Log) Monitor(level string, json bool) (*Stream, error) {
	lv, err := ParseLevel(level)
	if err != nil {
		return nil, err
	}
	lines := make(chan string, streamBuffer)
	s := &Stream{C: lines, lines: lines, json: json}
	sink := hclog.NewSinkAdapter(loggerOptions((*streamWriter)(s), lv, json))
	s.stop = sync.OnceFunc(func() {
		l.DeregisterSink(sink) // waits for a write in progress; no write follows
		close(lines)
	})
	l.RegisterSink(sink)
	return s, nil
}

// loggerOptions returns the options of a logger that writes the agent's lines to w.
func loggerOptions(w io.Writer, level hclog.Level, json bool) *hclog.LoggerOptions {
	return &hclog.LoggerOptions{
		Name: "agent", Level: level, Output: w, JSONFormat: json,
		TimeFormat: timeFormat, TimeFn: func() time.Time { return time.Now().UTC() },
	}
}

// streamWriter queues the lines that a sink writes.
type streamWriter Stream

func (w *streamWriter) Write(p []byte) (int, error) {
	select {
	case w.lines <- string(bytes.TrimRight(p, "\n")):
	default:
		w.dropped.Add(1)
		countDropped("monitor")
	}
	return len(p), nil
}
