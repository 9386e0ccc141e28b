//go:build linux && scale

package scale

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

// table has the results for one number of agents.
type table struct {
	agents int
	rows   []*row
	notes  []string
}

// row is the cost of one thing that the cluster has done.
type row struct {
	name         string
	finished     bool // with the right result
	wall, aim    time.Duration
	serverCPU    time.Duration // of all servers that run at the end
	agentCPU     time.Duration // of the test's process, with the simulation
	serverMemory int64         // of the largest server at the end
	agentMemory  int64
	newTags      int64 // how often an agent has announced other tags
	dials        int64 // new TCP connections
}

func (r *row) String() string {
	return fmt.Sprintf("%s: %s; CPU of the servers %.2f s, of the agents %.2f s; %d new connections",
		r.name, r.time(), r.serverCPU.Seconds(), r.agentCPU.Seconds(), r.dials)
}

func (r *row) time() string {
	if !r.finished {
		return fmt.Sprintf("FAILED after %.1f s", r.wall.Seconds())
	}
	return fmt.Sprintf("%.2f s", r.wall.Seconds())
}

func (t *table) note(format string, args ...any) {
	t.notes = append(t.notes, fmt.Sprintf(format, args...))
}

// print writes the table in Markdown. Unless it is the first one, it has the ratio of the servers' CPU time to that in first.
func (t *table) print(w io.Writer, first *table) {
	out := tabwriter.NewWriter(w, 0, 0, 1, ' ', 0)
	line := func(cells ...string) { fmt.Fprintf(out, "| %s\t|\n", strings.Join(cells, "\t| ")) }
	head := []string{
		fmt.Sprintf("%d agents, %d services", t.agents, t.agents/instances), "time", "aim", "CPU of servers", "CPU of agents",
		"largest server", "agents' process", "new tags", "new connections for each agent",
	}
	if t != first {
		head = append(head, fmt.Sprintf("CPU of servers / that with %d", first.agents))
	}
	fmt.Fprintln(out)
	line(head...)
	line(slices.Repeat([]string{"---"}, len(head))...)
	for _, r := range t.rows {
		aim := "-"
		if r.aim > 0 {
			aim = fmt.Sprintf("%g s", r.aim.Seconds())
		}
		cells := []string{
			r.name, r.time(), aim, fmt.Sprintf("%.3f s", r.serverCPU.Seconds()), fmt.Sprintf("%.1f s", r.agentCPU.Seconds()),
			fmt.Sprintf("%d MiB", r.serverMemory>>20), fmt.Sprintf("%d MiB", r.agentMemory>>20), fmt.Sprint(r.newTags),
			fmt.Sprintf("%.2f", float64(r.dials)/float64(t.agents)),
		}
		if t != first {
			cells = append(cells, first.ratio(r))
		}
		line(cells...)
	}
	out.Flush()
	fmt.Fprintf(w, "\n%s\n", strings.Join(t.notes, "\n"))
}

// ratio compares the servers' CPU time in r with that in the same row of t.
func (t *table) ratio(r *row) string {
	i := slices.IndexFunc(t.rows, func(own *row) bool { return own.name == r.name && own.finished })
	if i < 0 || !r.finished {
		return "-"
	}
	return fmt.Sprintf("%.1f", r.serverCPU.Seconds()/t.rows[i].serverCPU.Seconds())
}

// warnings counts the warnings and errors in a log, by their message.
type warnings struct {
	mu    sync.Mutex // guards kinds
	kinds map[string]warning
}

type warning struct {
	count int
	first string
}

// warningLine matches a warning or an error. The group is the level, the logger and the message, without its arguments.
var warningLine = regexp.MustCompile(`(\[(?:WARN|ERROR)\] +\S+ [^:=\d\n]*).*`)

func (w *warnings) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.kinds == nil {
		w.kinds = map[string]warning{}
	}
	for _, match := range warningLine.FindAllStringSubmatch(string(b), -1) {
		kind := w.kinds[match[1]]
		w.kinds[match[1]] = warning{kind.count + 1, cmp.Or(kind.first, match[0])}
	}
	return len(b), nil
}

// take returns the warnings since the last call, the most frequent first.
func (w *warnings) take() []warning {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := slices.SortedFunc(maps.Values(w.kinds), func(a, b warning) int { return b.count - a.count })
	w.kinds = nil
	return list
}

// summary takes the warnings, and returns a line for each of the most frequent ones.
func (w *warnings) summary(whose string) (text string) {
	list := w.take()
	for _, kind := range list[:min(len(list), 5)] {
		text += fmt.Sprintf("\n%s, %d like: %.400s", whose, kind.count, kind.first)
	}
	return text
}
