// Command bench measures the figures of README.md and docs/benchmarks.md, and prints a table:
// each figure beside the floor that was measured in the same run. Run it with
// make bench, on Linux. Its arguments select parts of the table.
//
// The costs of calls come from the Go benchmarks beside the code, as CPU time
// of the process per operation; the costs of requests, memory, size and start are
// those of the stripped binary, run as whole agents.
//
// With the argument peer, it compares Lictor with the program that LICTOR_BENCH_PEER names.
package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// A measurement returns rows of the table. It gets a folder with certificates, the program, and a gossip key.
type measurement func(dir, bin, key string) ([]row, error)

type part struct {
	name    string
	measure measurement
}

// parts are the whole table, in its order.
var parts = []part{
	{"calls", withoutAgents(calls)},
	{"fastpaths", withoutAgents(fastPaths)},
	{"loading", withoutAgents(loading)},
	{"requests", withCluster(requests)},
	{"dns", withCluster(dnsRows)},
	{"starts", starts},
	{"waiting", waiting},
	{"watchers", manyWatchers},
	{"lookups", lookups},
	{"reads", reads},
	{"writing", writing},
	{"joining", joining},
	{"changing", changing},
	{"access", accessing},
	{"audit", auditing},
	{"areas", linked},
	{"services", serviceGrowth},
	{"data", dataRows},
	{"failover", failover},
}

func withoutAgents(measure func() ([]row, error)) measurement {
	return func(_, _, _ string) ([]row, error) { return measure() }
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 0 {
		return printTable(parts)
	}
	switch args[0] {
	case "floor":
		return serveFloor()
	case "dnsfloor":
		return serveDNSFloor()
	case "dnsbursts":
		return sendBursts(os.Stdout, args[len(args)-1])
	case "peer":
		return comparePeer(args[1:])
	case "soak":
		names := int64(soakNames)
		if len(args) > 1 {
			var err error
			if names, err = strconv.ParseInt(args[1], 10, 64); err != nil {
				return err
			}
		}
		return printTable([]part{{"soak", soak(names)}})
	}
	selected, err := partsNamed(args)
	if err != nil {
		return err
	}
	return printTable(selected)
}

func partsNamed(names []string) ([]part, error) {
	var known []string
	for _, p := range parts {
		known = append(known, p.name)
	}
	var selected []part
	for _, name := range names {
		i := slices.Index(known, name)
		if i < 0 {
			return nil, fmt.Errorf("there is no part %q. The parts are: %s", name, strings.Join(known, ", "))
		}
		selected = append(selected, parts[i])
	}
	return selected, nil
}

// printTable prints the rows of each part as soon as it is measured. A part that fails does not stop the others.
func printTable(parts []part) error {
	dir, bin, err := build()
	if dir != "" {
		defer os.RemoveAll(dir)
	}
	if err != nil {
		return err
	}
	fmt.Println("| what | measured | floor | ratio | aim |")
	fmt.Println("| --- | --- | --- | --- | --- |")
	var failures []error
	for _, p := range parts {
		rows, err := p.run(bin)
		for _, r := range rows {
			printRow(r)
		}
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return errors.Join(failures...)
}

// run measures the part in a folder of its own, so that it never finds the data of another.
func (p part) run(bin string) ([]row, error) {
	dir, err := os.MkdirTemp("", "lictor-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	key, err := prepare(dir, bin)
	if err != nil {
		return nil, err
	}
	return p.measure(dir, bin, key)
}

// row is one line of the table.
type row struct {
	what, unit   string
	value, floor float64
	ratio        float64 // 0: an aim that stands for itself
	aim          float64 // a ratio where there is a floor, else a bound
}

func printRow(r row) {
	floor, ratio, aim := "-", "-", fmt.Sprintf("at most %.4g %s", r.aim, r.unit)
	if r.ratio > 0 {
		floor = fmt.Sprintf("%.4g %s", r.floor, r.unit)
		ratio = fmt.Sprintf("%.2f", r.ratio)
		aim = fmt.Sprintf("at most %.4g x", r.aim)
	}
	fmt.Printf("| %s | %.4g %s | %s | %s | %s |\n", r.what, r.value, r.unit, floor, ratio, aim)
}

func median(v []float64) float64 {
	slices.Sort(v)
	return v[len(v)/2]
}
