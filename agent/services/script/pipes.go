package script

// This file has the pipes of a program. The jobs of the program (the processes that it leaves running) inherit the pipes, so the
// pipes stay open after the program has ended. Package exec would close its own pipes then: a job would lose its input, and die
// of SIGPIPE when it prints.

import (
	"io"
	"os"
	"sync"
	"time"
)

// lateOutputWait is how long output is still collected after the program has ended. The program may print through a filter such as
// tee, which ends a moment later.
const lateOutputWait = time.Second

const (
	// After fastDiscards reads of discarded output, each read is followed by discardPause. So a job that prints without end
	// does not keep a core of the agent busy.
	fastDiscards = 250_000
	discardPause = 5 * time.Millisecond
)

// InputPipe returns a pipe from which a program and its jobs can read data. The caller must close the file, and may do so once
// the program has started. A goroutine fills the pipe until data ends, or until a write finds that no process has the pipe open.
func InputPipe(data io.Reader) (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	go func() {
		defer w.Close()
		_, _ = io.Copy(w, data) // a program need not read its input
	}()
	return r, nil
}

// outputPipe reads what a program and its jobs print, until the last of them has closed the pipe.
type outputPipe struct {
	r, w *os.File
	done chan struct{} // closed when read has returned

	mu   sync.Mutex // guards kept
	kept *Output    // nil after collect
}

// newOutputPipe returns a pipe that keeps up to limit bytes. The caller must close its field w.
func newOutputPipe(limit int) (*outputPipe, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	p := &outputPipe{r: r, w: w, done: make(chan struct{}), kept: NewOutput(limit)}
	go p.read()
	return p, nil
}

func (p *outputPipe) read() {
	defer close(p.done)
	defer p.r.Close()
	buf := readBuffers.Get().(*[32 << 10]byte)
	defer readBuffers.Put(buf)
	for discards := 0; ; {
		n, err := p.r.Read(buf[:])
		switch {
		case err != nil:
			return
		case p.keep(buf[:n]): // keep has stored the data; the cases below discard it
		case discards < fastDiscards:
			discards++
		default:
			time.Sleep(discardPause)
		}
	}
}

// keep adds data to the output. It returns false if the output has been collected already.
func (p *outputPipe) keep(data []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.kept == nil {
		return false
	}
	_, _ = p.kept.Write(data)
	return true
}

// collect waits up to timeout for the end of the output, and returns the output. Later output is discarded. collect must
// be called only once.
func (p *outputPipe) collect(timeout time.Duration) string {
	select {
	case <-p.done:
	case <-time.After(timeout):
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	text := p.kept.String()
	p.kept = nil
	return text
}
