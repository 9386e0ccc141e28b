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

// failover calls found with each row as soon as it is measured.
func failover(found func(row)) error {
	dir, bin, err := build()
	if dir != "" {
		defer os.RemoveAll(dir)
	}
	if err != nil {
		return err
	}
	if named := filepath.Join(dir, "lictor"); bin != named { // the tests take a folder with a program of this name
		if err := os.Symlink(bin, named); err != nil {
			return err
		}
	}
	cmd := exec.Command("go", "test", "-tags=network", "-count=1", "-v", "-run=^TestTimes$", "./test/chaos/network", "-measure")
	cmd.Env, cmd.Stderr = append(os.Environ(), "LICTOR_TEST_BIN="+dir), os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	var rest strings.Builder
	rows := 0
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		if r, ok := parseFigure(lines.Text()); ok {
			rows++
			found(r)
		} else {
			fmt.Fprintln(&rest, lines.Text())
		}
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("the clusters on a virtual network: %w\n%s", err, &rest)
	}
	if rows == 0 { // the test has skipped itself, and says why
		fmt.Fprint(os.Stderr, &rest)
	}
	return nil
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
