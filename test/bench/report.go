package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

const (
	microseconds = "µs"  // of processor time
	milliseconds = "ms"  // of elapsed time
	mebibytes    = "MiB" // of anonymous resident memory

	worstRows = 10
	// clearlyFaster is the factor by which a cost must outgrow its answer to be flagged. Less can be noise, or the depth of a tree.
	clearlyFaster = 2
)

// A result is one row, and one line of the standard output.
type result struct {
	Scene    string
	Size     int
	Row      string
	Unit     string
	Bulk     bool     `json:",omitzero"` // see row
	Programs []figure // -bin, then -peer
}

// A figure is what one program needs for a row.
type figure struct {
	Program string
	Error   string `json:",omitzero"` // why there is no figure
	Cost    float64
	Servers float64   `json:",omitzero"` // Servers, Client and Command are the parts of Cost
	Client  float64   `json:",omitzero"`
	Command float64   `json:",omitzero"`
	Rounds  []float64 `json:",omitzero"`
	Ops     int       `json:",omitzero"` // in a round
	Bytes   int64     `json:",omitzero"` // of the answers to one operation
	Answer  string    `json:",omitzero"` // the start of the last answer
	Remark  string    `json:",omitzero"` // how the answer differs from the expected one
}

// valid is false after an error, and for a cost that was lost in the variation of what idle agents use.
func (f figure) valid() bool { return f.Error == "" && f.Cost > 0 }

func (r result) name() string { return fmt.Sprintf("%s/%d/%s", r.Scene, r.Size, r.Row) }

// failure returns the error of the measured program. An error of the peer is no failure.
func (r result) failure() error {
	if r.Programs[0].Error == "" {
		return nil
	}
	return fmt.Errorf("%s: %s", r.name(), r.Programs[0].Error)
}

// ratio returns 0 unless both programs have a figure.
func (r result) ratio() float64 {
	if len(r.Programs) < 2 || !r.Programs[0].valid() || !r.Programs[1].valid() {
		return 0
	}
	return r.Programs[0].Cost / r.Programs[1].Cost
}

// note says why a row has no ratio, or how the work of the programs has differed.
func (r result) note() string {
	ours, theirs := r.Programs[0], r.Programs[len(r.Programs)-1]
	switch {
	case ours.Error != "":
		return "FAILED: " + oneCell(ours.Error)
	case theirs.Error != "":
		return "no figure for the peer: " + oneCell(theirs.Error)
	case !ours.valid() || !theirs.valid():
		return "less than the variation of idle agents"
	case theirs.Remark != "":
		return "the peer's answer has " + theirs.Remark
	case max(ours.Bytes, theirs.Bytes) > min(ours.Bytes, theirs.Bytes)*5/4+64: // allows for the fields that only one program has
		return fmt.Sprintf("answers of %d and %d bytes", ours.Bytes, theirs.Bytes)
	}
	return ""
}

func oneCell(text string) string {
	return fmt.Sprintf("%.160s", strings.Join(strings.Fields(strings.ReplaceAll(text, "|", " ")), " "))
}

// cell returns the cost of the first or second program.
func (r result) cell(program int) string {
	if program >= len(r.Programs) || r.Programs[program].Error != "" {
		return ""
	}
	return fmt.Sprintf("%.0f %s", r.Programs[program].Cost, r.Unit)
}

func readResults(files []string) (results []result, err error) {
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			var r result
			if err := json.Unmarshal([]byte(line), &r); err != nil || len(r.Programs) == 0 {
				return nil, fmt.Errorf("%s: this line is no result: %.100s", name, line)
			}
			results = append(slices.DeleteFunc(results, func(old result) bool { return old.name() == r.name() }), r)
		}
	}
	return results, nil
}

// A growth compares an operation at two sizes of its scene.
type growth struct {
	small, large result
	cost         float64 // of the measured program
	job          float64 // the bytes of the answer, or for a bulk row the size of the scene
}

func (g growth) excess() float64 { return g.cost / max(g.job, 1) }

// growths compares each row of processor time with the same row at the smallest size. The fastest growth beyond its job comes first.
func growths(results []result) (list []growth) {
	smallest := map[[2]string]result{}
	for _, r := range slices.SortedStableFunc(slices.Values(results), func(a, b result) int { return a.Size - b.Size }) {
		if r.Unit != microseconds || !r.Programs[0].valid() {
			continue
		}
		key := [2]string{r.Scene, r.Row}
		small, ok := smallest[key]
		if !ok {
			smallest[key] = r
			continue
		}
		from, to := small.Programs[0], r.Programs[0]
		g := growth{small: small, large: r, cost: to.Cost / from.Cost, job: float64(max(to.Bytes, 1)) / float64(max(from.Bytes, 1))}
		if r.Bulk {
			g.job = float64(r.Size) / float64(small.Size)
		}
		list = append(list, g)
	}
	slices.SortStableFunc(list, func(a, b growth) int { return cmp.Compare(b.excess(), a.excess()) })
	return list
}

// printReport prints Markdown: all rows with the worst first, their growth, and a summary.
func printReport(w io.Writer, results []result) {
	slices.SortStableFunc(results, func(a, b result) int { return cmp.Compare(b.ratio(), a.ratio()) })
	fmt.Fprint(w, "## Rows\n")
	printRows(w, results)
	grown := growths(results)
	if len(grown) > 0 {
		fmt.Fprint(w, "\n## Growth\n")
		printGrowths(w, grown)
	}

	compared := slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.ratio() == 0 })
	failed := countFunc(results, func(r result) bool { return r.failure() != nil })
	fmt.Fprintf(w, "\n## Summary\n\nRows: %d. Failed: %d. With a ratio: %d.\n", len(results), failed, len(compared))
	if n := len(compared); n > 0 {
		above := func(limit float64) int { return countFunc(compared, func(r result) bool { return r.ratio() > limit }) }
		median := (compared[(n-1)/2].ratio() + compared[n/2].ratio()) / 2
		fmt.Fprintf(w, "Median ratio: %.2f. Above 1: %d. Above 0.5: %d. The worst rows:\n", median, above(1), above(0.5))
		printRows(w, compared[:min(n, worstRows)])
	}
	if len(grown) > 0 {
		flagged := countFunc(grown, func(g growth) bool { return g.excess() > clearlyFaster })
		fmt.Fprintf(w, "\nOperations at two sizes: %d. Growing over %d times as fast as their answers: %d.\n", len(grown), clearlyFaster, flagged)
		if flagged > 0 {
			printGrowths(w, grown[:flagged])
		}
	}
}

func printRows(w io.Writer, results []result) {
	fmt.Fprint(w, "\n| ratio | row | -bin | -peer | note |\n| --- | --- | --- | --- | --- |\n")
	for _, r := range results {
		var ratio string
		if r.ratio() > 0 {
			ratio = fmt.Sprintf("%.2f", r.ratio())
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", ratio, r.name(), r.cell(0), r.cell(1), r.note())
	}
}

func printGrowths(w io.Writer, list []growth) {
	fmt.Fprint(w, "\n| row | from size | growth of the cost | growth of the answer | |\n| --- | --- | --- | --- | --- |\n")
	for _, g := range list {
		job, flag := fmt.Sprintf("%.1f", g.job), ""
		if g.large.Bulk {
			job += " (of the data)"
		}
		if g.excess() > clearlyFaster {
			flag = "**faster**"
		}
		fmt.Fprintf(w, "| %s | %d | %.1f | %s | %s |\n", g.large.name(), g.small.Size, g.cost, job, flag)
	}
}

func countFunc[T any](list []T, matches func(T) bool) (n int) {
	for _, item := range list {
		if matches(item) {
			n++
		}
	}
	return n
}
