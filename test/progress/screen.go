package main

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

type test struct{ pkg, name string }

// screen is what the user sees of one run.
type screen struct {
	w       io.Writer
	brief   bool // it shows only what fails
	began   time.Time
	running []string               // packages
	output  map[test]*bytes.Buffer // of tests that run
	said    strings.Builder        // the messages of tests that failed, without the logs of their agents
	tally   *tally
}

func newScreen(w io.Writer, brief bool) *screen {
	s := &screen{w: w, brief: brief, began: time.Now(), output: map[test]*bytes.Buffer{}, tally: newTally()}
	if !brief {
		s.line("building the tests")
	}
	return s
}

func (s *screen) line(format string, args ...any) {
	fmt.Fprintf(s.w, "%6s  %s\n", time.Since(s.began).Round(time.Second), fmt.Sprintf(format, args...))
}

// wait says what takes long.
func (s *screen) wait() {
	switch {
	case s.brief:
	case len(s.running) == 0:
		s.line("still building")
	default:
		s.line("still testing %s", strings.Join(s.running, " "))
	}
}

func (s *screen) show(e event) {
	t := test{e.Package, e.Test}
	switch e.Action {
	case "start":
		s.running = append(s.running, e.Package)
		if !s.brief {
			s.line("%s", e.Package)
		}
	case "build-output":
		fmt.Fprint(s.w, e.Output)
	case "output":
		if strings.HasPrefix(e.Output, "=== ") { // === RUN TestX
			return
		}
		if s.output[t] == nil {
			s.output[t] = &bytes.Buffer{}
		}
		s.output[t].WriteString(e.Output)
	case "pass", "skip", "fail":
		if e.Action == "fail" && e.Test == "" {
			s.crashed(e.Package)
		}
		var out []byte
		if s.output[t] != nil {
			out = s.output[t].Bytes()
		}
		if e.Action == "fail" {
			_, _ = s.w.Write(out)
			s.keep(t, out)
		}
		delete(s.output, t)
		s.tally.add(e, string(out))
		if e.Test == "" {
			s.end(e)
		}
	}
}

// keep notes the first and the last messages of a test that failed. Whoever sees only the end of the output needs them.
func (s *screen) keep(t test, out []byte) {
	const each = 4
	said := slices.DeleteFunc(why.FindAll(out, -1), func(line []byte) bool { return bytes.Contains(line, []byte("---- log of ")) })
	for i, line := range said {
		if i < each || i >= len(said)-each {
			fmt.Fprintf(&s.said, "%s: %.400s\n", t.name, bytes.TrimSpace(line))
		}
	}
}

// crashed shows the output of the tests that had not ended when their package did. If the test program has crashed, one of
// them has the reason.
func (s *screen) crashed(pkg string) {
	for t, out := range s.output {
		if t.pkg == pkg && t.name != "" {
			_, _ = s.w.Write(out.Bytes())
			delete(s.output, t)
		}
	}
}

// end says how a package has ended. One without tests is not worth a line.
func (s *screen) end(e event) {
	s.running = slices.DeleteFunc(s.running, func(p string) bool { return p == e.Package })
	switch {
	case e.Action == "fail":
		s.line("%s: FAILED, %.1fs", e.Package, e.Elapsed)
	case e.Action == "pass" && !s.brief:
		s.line("%s: ok, %.1fs", e.Package, e.Elapsed)
	}
}
