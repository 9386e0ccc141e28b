package logs

import (
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
)

// reader is an output that can be stuck, slow or full.
type reader struct {
	stuck chan struct{} // nil, or writes wait until it is closed
	slow  time.Duration

	mu       sync.Mutex
	capacity int // if it is not 0, writes fail beyond this size
	text     strings.Builder
}

func (r *reader) Write(p []byte) (int, error) {
	if r.stuck != nil {
		<-r.stuck
	}
	time.Sleep(r.slow) // simulated time: a slow output
	r.mu.Lock()
	defer r.mu.Unlock()
	if free := r.capacity - r.text.Len(); r.capacity > 0 && len(p) > free {
		r.text.Write(p[:free])
		return free, syscall.ENOSPC
	}
	return r.text.Write(p)
}

func (r *reader) Close() error { return nil }

func (r *reader) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.String()
}

func open(t *testing.T, o Options) *Log {
	t.Helper()
	o.Level = "trace"
	l, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

func TestStuckOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		counted := metrics.NewInmemSink(time.Hour, time.Hour)
		if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true}, counted); err != nil {
			t.Fatal(err)
		}
		defer metrics.NewGlobal(&metrics.Config{}, &metrics.BlackholeSink{})
		stuck, other := &reader{stuck: make(chan struct{})}, &reader{}
		stdout := NewQueue("stdout", stuck)
		l := open(t, Options{Output: stdout})
		l.add("syslog", other)
		const lines = 100
		for range lines {
			l.Info("line", "text", strings.Repeat("x", queueBytes/lines*2))
			synctest.Wait()
		}
		if got := other.String(); strings.Count(got, "line: text=") != lines || strings.Count(got, "new lines are dropped") != 1 {
			t.Errorf("the other output has %d lines", strings.Count(got, "\n"))
		}
		close(stuck.stuck)
		stdout.Flush()
		l.Info("afterwards")
		stdout.Close()
		got := stuck.String()
		dropped := lines - strings.Count(got, "line: text=") + 1 // with the line that says that lines are dropped
		if _, end, _ := strings.Cut(got, fmt.Sprintf("output=stdout lines=%d\n", dropped)); !strings.HasSuffix(end, "afterwards\n") || strings.Count(end, "\n") != 1 {
			t.Errorf("%d lines are missing, and the log ends with %q", dropped, got[len(got)-300:])
		}
		if c := counted.Data()[0].Counters["agent.log.dropped;output=stdout"]; c.AggregateSample == nil || c.Count != dropped {
			t.Errorf("the metric is %v, want %d", c, dropped)
		}
	})
}

// The other outputs hear of a full disk once, and a short failure loses and repeats nothing.
func TestFailingOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, other := &reader{capacity: 10}, &reader{}
		l := open(t, Options{Output: &reader{}})
		l.add("log_file", disk)
		l.add("syslog", other)
		l.Info("one")
		l.Info("two")
		time.Sleep(time.Minute)
		if got := other.String(); strings.Count(got, "output=log_file error=") != 1 || !strings.Contains(got, "two") {
			t.Errorf("the other output has %q", got)
		}
		disk.mu.Lock()
		disk.capacity = 0
		disk.mu.Unlock()
		time.Sleep(time.Minute)
		if got := disk.String(); got != other.String() || !strings.Contains(got, "works again") {
			t.Errorf("the file has %q, the other output %q", got, other.String())
		}
	})
}

func TestCloseWaitsOnlyForReadersThatWork(t *testing.T) {
	for name, tt := range map[string]struct {
		stuck    bool
		slow     time.Duration
		capacity int
		lines    int
		takes    time.Duration
	}{
		"slow":     {slow: time.Second, lines: 8, takes: 8 * time.Second},
		"too slow": {slow: 1500 * time.Millisecond, lines: 6, takes: flushTimeout},
		"stuck":    {stuck: true, takes: flushStall},
		"full":     {capacity: 4, lines: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &reader{slow: tt.slow, capacity: tt.capacity}
				if tt.stuck {
					r.stuck = make(chan struct{})
					defer close(r.stuck)
				}
				q, begun := NewQueue("stdout", r), time.Now()
				for i := range 8 {
					fmt.Fprintln(q, i)
				}
				q.Flush()
				q.Close()
				if lines, took := strings.Count(r.String(), "\n"), time.Since(begun); lines != tt.lines || took != tt.takes {
					t.Errorf("%d lines in %s", lines, took)
				}
				time.Sleep(tt.slow)
			})
		})
	}
}
