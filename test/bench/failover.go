package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// How long programs wait when a server dies or the network fails, and what an idle cluster costs. Package test/chaos/network has the
// clusters and the faults, and prints a line for each figure.

func failover(dir, bin, _ string) (rows []row, err error) {
	if err := os.Symlink(bin, filepath.Join(dir, "lictor")); err != nil { // the tests take a folder with a program of this name
		return nil, err
	}
	cmd := exec.Command("go", "test", "-tags=network", "-count=1", "-v", "-run=^TestTimes$", "./test/chaos/network", "-measure")
	cmd.Env, cmd.Stderr = append(os.Environ(), "LICTOR_TEST_BIN="+dir), os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	var rest strings.Builder
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		if r, ok := parseFigure(lines.Text()); ok {
			rows = append(rows, r)
		} else {
			fmt.Fprintln(&rest, lines.Text())
		}
	}
	if err := cmd.Wait(); err != nil {
		return rows, fmt.Errorf("the clusters on a virtual network: %w\n%s", err, &rest)
	}
	if len(rows) == 0 { // the test has skipped itself, and says why
		fmt.Fprint(os.Stderr, &rest)
	}
	return rows, nil
}

// parseFigure reads a line with the fields "figure", what, value, unit and aim.
func parseFigure(line string) (row, bool) {
	fields := strings.Split(line, "\t")
	if len(fields) != 5 || fields[0] != "figure" {
		return row{}, false
	}
	value, errValue := strconv.ParseFloat(fields[2], 64)
	aim, errAim := strconv.ParseFloat(fields[4], 64)
	return row{what: fields[1], unit: fields[3], value: value, aim: aim}, errValue == nil && errAim == nil
}
