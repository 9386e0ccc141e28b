// Progress runs a "go test -json" command and says what it does.
//
// Without -json, go test prints the result of a package only after those of all packages
// before it: a run of minutes is silent for most of them. Progress prints a line when a
// package starts, one when it has ended, and in between what it waits for. As go test does,
// it prints the output of a test only if the test fails, and repeats its messages at the end. The last line counts the tests that
// passed, failed and were skipped, and says why. Its exit status is that of the command.
//
// With -runs, it repeats the command, and ends with a table of the tests that failed and of those
// that took longest. With -busy, it keeps one processor and the disk busy meanwhile.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"
)

// quiet is how long nothing may happen before progress says what it waits for.
const quiet = 20 * time.Second

// event is a line of go test -json; see go doc test2json.
type event struct {
	Action  string
	Package string
	Test    string // "" for what the package as a whole says
	Output  string
	Elapsed float64 // seconds
}

func main() {
	runs := flag.Int("runs", 1, "how often to run the command")
	busy := flag.Bool("busy", false, "keep one processor and the disk busy")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: progress [-runs=N] [-busy] go test -json [arguments]")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	err := progress(flag.Args(), *runs, *busy, os.Stdout)
	if status := (*exec.ExitError)(nil); errors.As(err, &status) {
		os.Exit(max(status.ExitCode(), 1))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "progress:", err)
		os.Exit(1)
	}
}

func progress(command []string, runs int, busy bool, w io.Writer) error {
	if busy {
		stop, err := load(os.TempDir())
		if err != nil {
			return err
		}
		defer stop()
	}
	if runs > 1 {
		return repeat(command, runs, w)
	}
	s := newScreen(w, false)
	err := run(command, s.show, s.wait)
	fmt.Fprint(w, s.said.String())
	s.line("%s", s.tally.summary())
	return err
}

// run runs the command. It calls show with each of its events, and wait when there is none for long.
func run(command []string, show func(event), wait func()) error {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	events := make(chan event)
	go func() {
		defer close(events)
		read(out, events)
	}()
	for {
		select {
		case e, open := <-events:
			if !open {
				return cmd.Wait()
			}
			show(e)
		case <-time.After(quiet):
			wait()
		}
	}
}

// read sends the events of r. A line that is none becomes the output of no package.
func read(r io.Reader, events chan<- event) {
	lines := bufio.NewReader(r)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Action: "build-output", Output: string(line)}
		}
		events <- e
		if err != nil {
			return
		}
	}
}
