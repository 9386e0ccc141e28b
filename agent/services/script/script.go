// Package script runs the programs of health checks and watches. Time and output are
// limited. A program that takes too long is killed together with the processes that it
// started. Programs run as the user of the agent and with its environment, so callers
// must check who may choose a program.
package script

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// waitForPipes is how long to wait for more output after the program has ended. Processes
// that it left running may keep its output open for ever.
const waitForPipes = time.Second

// Command describes a program to run.
type Command struct {
	Args      []string  // the program and its arguments
	Stdin     io.Reader // nil means no input
	Env       []string  // added to the environment of the agent
	MaxOutput int       // how many bytes of output to keep; the last ones are kept
}

// Result has the output and the exit status of a program.
type Result struct {
	Output string // standard output and standard error, shortened to MaxOutput
	Code   int    // exit status; -1 if a signal ended the program
}

// Run runs the program and waits until it ends. If ctx ends first, it kills the program
// and the processes that it started, and returns the error of ctx with the output so far.
// An exit status other than 0 is not an error.
func (c Command) Run(ctx context.Context) (Result, error) {
	if len(c.Args) == 0 {
		return Result{}, errors.New("no program to run")
	}
	out := NewOutput(c.MaxOutput)
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, out, out
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.WaitDelay = waitForPipes
	tree := newTree(cmd)
	defer tree.close()
	cmd.Cancel = tree.kill
	if err := cmd.Start(); err != nil {
		return Result{}, err
	}
	tree.started()
	err := cmd.Wait()
	r := Result{Output: out.String(), Code: -1}
	if cmd.ProcessState != nil {
		r.Code = cmd.ProcessState.ExitCode()
	}
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil && r.Code != 0: // a program that has succeeded just in time keeps its result
		return r, ctx.Err()
	case errors.As(err, &exit), errors.Is(err, exec.ErrWaitDelay):
		return r, nil
	}
	return r, err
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
	o := NewOutput(limit)
	_, _ = io.WriteString(o, text)
	return o.String()
}
