// Command bench measures what operations cost in processor time and memory, for Lictor and for a peer: a release of Consul, or another
// build of Lictor. docs/benchmarks.md has the method and the results.
//
//	bench -bin PROGRAM [-peer PROGRAM] [-rows REGEXP]   measures the table
//	bench -bin PROGRAM [-peer PROGRAM] -extra           measures the rows of extra.go, which are no part of the table
//	bench -print FILE...                                prints the table of earlier runs; a later result replaces an earlier one
//	bench -list                                         prints the names of the rows: SCENE/SIZE/OPERATION
//
// A run writes one line of JSON for each row to the standard output, and ends with the table and its summary on the standard error.
// It fails if the program of -bin fails in a row, or if a cluster cannot be set up. It never fails because of a figure.
//
// All agents run in namespaces of their own, which needs Linux, unshare and ip, but no root.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"time"
)

var (
	bin          = flag.String("bin", "", "the program to measure")
	peer         = flag.String("peer", "", "a program to compare it with")
	rowPattern   = flag.String("rows", "", "measure only the rows whose names match this regular expression")
	extra        = flag.Bool("extra", false, "measure the extra rows instead of the table")
	onlySize     = flag.Int("size", 0, "measure each scene at this size, instead of its own sizes; at least 10")
	short        = flag.Bool("short", false, "only try the rows: each scene at its smallest size, and too briefly for good figures")
	budget       = flag.Duration("cpu", 60*time.Millisecond, "processor time for one round of a row, for the costlier program")
	rounds       = flag.Int("rounds", 3, "rounds of each row; the result is their median")
	cheapCallers = flag.Int("callers", 4, "concurrent callers of cheap operations")
	profileDir   = flag.String("profile", "", "also write profiles of the agents of -bin, for each row, to this folder")
	profileTime  = flag.Duration("profile-time", 10*time.Second, "the length of a CPU profile")
	printOnly    = flag.Bool("print", false, "print the table for the files of results that follow")
	listOnly     = flag.Bool("list", false, "list the rows")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	if *printOnly {
		results, err := readResults(flag.Args())
		if err == nil {
			printReport(os.Stdout, results)
		}
		return err
	}
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q: select rows with -rows", flag.Arg(0))
	case *rounds < 1 || *cheapCallers < 1 || *onlySize != 0 && *onlySize < 10:
		return errors.New("-rounds and -callers must be at least 1, and -size at least 10")
	case *short:
		*rounds, *budget = 1, time.Millisecond
	}
	selected, err := selectScenes()
	if err != nil {
		return err
	}
	if *listOnly {
		for _, s := range selected {
			for _, r := range s.rows {
				fmt.Println(s.newResult(r).name())
			}
		}
		return nil
	}
	programs, err := findPrograms()
	if err != nil {
		return err
	}
	return isolate(func() error { return measureAll(selected, programs) })
}

// selectScenes returns each scene once for each of its sizes, with the rows that the flags select.
func selectScenes() (selected []sizedScene, err error) {
	pattern, err := regexp.Compile(*rowPattern)
	if err != nil {
		return nil, fmt.Errorf("-rows: %w", err)
	}
	scenes := table
	if *extra {
		scenes = extraScenes
	}
	for _, s := range scenes {
		sizes := s.sizes
		if *onlySize != 0 {
			sizes = []int{*onlySize}
		} else if *short {
			sizes = sizes[:1]
		}
		for i, size := range sizes {
			sized := sizedScene{s, size}
			sized.rows = slices.DeleteFunc(slices.Clone(s.rows), func(r row) bool {
				return r.smallOnly && i > 0 || !pattern.MatchString(sized.newResult(r).name())
			})
			if len(sized.rows) > 0 {
				selected = append(selected, sized)
			}
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("no row matches %q: -list prints their names", pattern)
	}
	return selected, nil
}

// findPrograms returns the absolute paths of -bin and -peer, because agents and commands run in other folders.
func findPrograms() (paths []string, err error) {
	if *bin == "" {
		return nil, errors.New("name the program to measure: -bin bin/lictor")
	}
	for _, name := range []string{*bin, *peer} {
		if name == "" {
			continue
		}
		path, err := exec.LookPath(name)
		if err == nil {
			path, err = filepath.Abs(path)
		}
		if err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// measureAll goes on after a failure.
func measureAll(selected []sizedScene, programs []string) error {
	var results []result
	var failures []error
	out := json.NewEncoder(os.Stdout)
	for _, s := range selected {
		err := s.run(programs, func(r result) {
			results, failures = append(results, r), append(failures, out.Encode(r), r.failure())
		})
		if err != nil {
			log.Printf("%s/%d: %v", s.name, s.size, err)
			failures = append(failures, fmt.Errorf("%s/%d could not be set up", s.name, s.size))
		}
	}
	printReport(os.Stderr, results)
	return errors.Join(failures...)
}
