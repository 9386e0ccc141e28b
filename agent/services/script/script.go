// Package script runs the programs of health checks and watches. Time and output are
// limited. A program that takes too long is killed together with the processes that it
// started. Programs run as the user of the agent and with its environment, so callers
// must check who may choose a program.
//
// A job is a process that a program leaves running when it ends by itself. A job is neither killed nor waited for.
package script

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"
)

// killAgainAfter is the delay of a second attempt to kill a program. The first attempt kills the process tree (on Unix, the
// process group), and misses a program that has left the tree. Package exec then kills the program itself.
const killAgainAfter = time.Second

// Command describes a program to run.
type Command struct {
	Args      []string  // the program and its arguments
	Stdin     io.Reader // nil means no input; may still be read after the program has ended
	Env       []string  // added to the environment of the agent
	MaxOutput int       // how many bytes of output to keep; the last ones are kept

	lateOutputWait time.Duration // for tests; 0 means the constant lateOutputWait
}

// Result has the output and the exit status of a program.
type Result struct {
	Output string // standard output and standard error, shortened to MaxOutput
	Code   int    // exit status; -1 if a signal ended the program
}

// Run runs the program and waits until it ends. If ctx ends first, it kills the program
// and the processes that it started, and returns the error of ctx with the output so far.
// An exit status other than 0 is not an error. If a job keeps the output open, Run waits for lateOutputWait after the program's end.
func (c Command) Run(ctx context.Context) (Result, error) {
	code, output, err := c.RunUntilExit(ctx)
	return Result{Output: <-output, Code: code}, err
}

// RunUntilExit is like Run, but returns as soon as the program has ended. The channel delivers the output up to lateOutputWait
// later, also after an error. The caller need not receive from it.
func (c Command) RunUntilExit(ctx context.Context) (code int, output <-chan string, err error) {
	text := make(chan string, 1)
	pipe, err := newOutputPipe(c.MaxOutput)
	if err != nil {
		close(text)
		return 0, text, err
	}
	code, err = c.execute(ctx, pipe.w)
	pipe.w.Close()
	aborted := err != nil
	go func() {
		collected := pipe.collect(cmp.Or(c.lateOutputWait, lateOutputWait))
		if aborted {
			pipe.r.Close() // a process that has left the tree of a killed program gets SIGPIPE when it prints
		}
		text <- collected
	}()
	return code, text, err
}

// execute runs the program with out as its standard output and standard error, and returns its exit status.
func (c Command) execute(ctx context.Context, out *os.File) (int, error) {
	if len(c.Args) == 0 {
		return 0, errors.New("no program to run")
	}
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Stdout, cmd.Stderr = out, out
	if c.Stdin != nil {
		in, err := InputPipe(c.Stdin)
		if err != nil {
			return 0, err
		}
		defer in.Close()
		cmd.Stdin = in
	}
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.WaitDelay = killAgainAfter
	tree := newTree(cmd)
	defer tree.close()
	overdue := false // ctx ended before the program did
	cmd.Cancel = func() error {
		err := tree.kill()
		overdue = !errors.Is(err, os.ErrProcessDone)
		return err
	}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	tree.started()
	if err := cmd.Wait(); cmd.ProcessState == nil {
		return -1, err
	}
	code := cmd.ProcessState.ExitCode()
	if overdue && code != 0 { // a program that has succeeded just in time keeps its result
		return code, ctx.Err()
	}
	return code, nil
}

// Output is a Writer that keeps the last part of what is written to it. It is not safe
// for concurrent use.
type Output struct {
	limit int
	buf   []byte
	total int64
}

// NewOutput returns an Output that keeps up to limit bytes, and at least one.
func NewOutput(limit int) *Output { return &Output{limit: max(limit, 1)} }

// Write never fails.
func (o *Output) Write(p []byte) (int, error) {
	n := len(p)
	o.total += int64(n)
	if len(p) > o.limit {
		p = p[len(p)-o.limit:]
	}
	if over := len(o.buf) + len(p) - o.limit; over > 0 {
		o.buf = o.buf[:copy(o.buf, o.buf[over:])]
	}
	o.buf = append(o.buf, p...)
	return n, nil
}

// readBuffers has the buffers for reading outputs. A new one for each run of a check would be most of the run's garbage.
var readBuffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

// ReadFrom writes all of r to o.
func (o *Output) ReadFrom(r io.Reader) (int64, error) {
	buf := readBuffers.Get().(*[32 << 10]byte)
	defer readBuffers.Put(buf)
	return io.CopyBuffer(struct{ io.Writer }{o}, r, buf[:]) // the struct hides this method from CopyBuffer
}

// afterCut separates the truncation notice from the part of the output that was kept.
const afterCut = "\n...\n"

// CutAt returns the offset at which the kept part of a truncated output begins, or 0 if the output is not truncated.
func CutAt(output string) int {
	first, _, cut := strings.Cut(output, afterCut)
	if !cut || !strings.HasPrefix(first, "Captured ") || strings.Contains(first, "\n") {
		return 0
	}
	return len(first) + len(afterCut)
}

var cutNotice = regexp.MustCompile(`Captured \d+ of \d+ bytes` + regexp.QuoteMeta(afterCut))

// FindCut is like CutAt, but other text may come before the truncated output.
func FindCut(text string) int {
	if match := cutNotice.FindStringIndex(text); match != nil {
		return match[1]
	}
	return 0
}

// String returns the part that was kept. If bytes are missing, the text says so first.
// Bytes that are not valid UTF-8 become question marks.
func (o *Output) String() string {
	text := strings.ToValidUTF8(string(o.buf), "?")
	if o.total > int64(len(o.buf)) {
		return fmt.Sprintf("Captured %d of %d bytes%s%s", len(o.buf), o.total, afterCut, text)
	}
	return text
}

// Clip shortens text in the same way as an Output with this limit.
func Clip(text string, limit int) string {
	if len(text) <= limit {
		return strings.ToValidUTF8(text, "?")
	}
	o := NewOutput(limit)
	_, _ = io.WriteString(o, text)
	return o.String()
}
