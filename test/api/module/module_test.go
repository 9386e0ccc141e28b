//go:build unix

// Package module runs the tests of Consul's API client module
// (hashicorp/consul/api), unchanged, against the program under test. The module's
// tests start an agent as "consul agent -config-file=...", so the program is put
// first on PATH under that name.
//
// Nothing of the module is copied: its tests are built where the go command keeps
// the module, in the version that go.mod names.
package module

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

const modulePath = "github.com/hashicorp/consul/api"

// parallel returns how many tests of a package run at once. Each of them starts an agent and then sleeps for two seconds, so they need
// much less than a processor each.
//
// Some of these tests create a session as soon as there is a leader. They fail with "Missing node registration" if the leader has not yet
// registered its node, with Consul too. Agents with the race detector are too slow for that if many of them start together.
func parallel() string {
	if harness.Race {
		return "2"
	}
	return "16"
}

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// Each test of the module passes, unless it is in leftOut.
func TestClientModule(t *testing.T) {
	harness.Long(t)
	dir := moduleDir(t)
	names := testNames(t, dir)
	left := leftOutNames()
	for _, name := range left {
		if !slices.Contains(names, name) {
			t.Errorf("leftOut names %s, which the module does not have", name)
		}
	}
	races := t.TempDir()
	began, results := time.Now(), runModule(t, dir, races, left)
	var failures []error
	for _, name := range names {
		switch r := results[name]; {
		case slices.Contains(left, name):
		case r == nil || r.action == "run":
			failures = append(failures, fmt.Errorf("the module's tests ended before %s did; see the one that panicked", name))
		case r.action == "skip":
			t.Errorf("%s skipped itself: run it, or put it into leftOut with the reason\n%s", name, r.output.String())
		case r.action != "pass":
			failures = append(failures, fmt.Errorf("%s did not pass\n%s", name, r.output.String()))
		}
	}
	if len(failures) > 0 { // these tests give an agent only a few seconds to start
		harness.FailSince(t, began, errors.Join(failures...))
	}
	t.Logf("%d tests of the module have run", len(results))
	reports, err := filepath.Glob(filepath.Join(races, "*"))
	harness.Must(t, err)
	for _, file := range reports {
		b, err := os.ReadFile(file)
		harness.Must(t, err)
		t.Errorf("an agent had a data race:\n%s", b)
	}
}

// moduleDir is where the go command keeps the module's source.
func moduleDir(t *testing.T) string {
	t.Helper()
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", modulePath).Output()
	if err != nil {
		t.Fatalf("find the source of %s: %v", modulePath, err)
	}
	return strings.TrimSpace(string(out))
}

var (
	testFunc   = regexp.MustCompile(`(?m)^func (Test\w*)\(`)
	enterprise = regexp.MustCompile(`(?m)^//go:build consulent$`)
)

// testNames returns the names of all tests that the module has for programs like
// this one; some are for the enterprise edition only, and are not built.
func testNames(t *testing.T, dir string) []string {
	t.Helper()
	var names []string
	for _, pattern := range []string{"*_test.go", "watch/*_test.go"} {
		files, err := filepath.Glob(filepath.Join(dir, pattern))
		harness.Must(t, err)
		for _, file := range files {
			b, err := os.ReadFile(file)
			harness.Must(t, err)
			if enterprise.Match(b) {
				continue
			}
			for _, m := range testFunc.FindAllSubmatch(b, -1) {
				names = append(names, string(m[1]))
			}
		}
	}
	if len(names) == 0 {
		t.Fatalf("%s has no tests", dir)
	}
	return names
}

// result is what became of one test of the module.
type result struct {
	action string // the last one that test2json reported: pass, fail, skip, or run if it did not end
	output bytes.Buffer
}

// runModule runs the module's tests except those in left, and returns their results by name. Agents write reports of data races to
// files in the folder races.
func runModule(t *testing.T, dir, races string, left []string) map[string]*result {
	t.Helper()
	cmd := exec.Command("go", "test", "-json", "-count=1", "-vet=off", "-timeout=25m", "-parallel="+parallel(),
		"-skip=^("+strings.Join(left, "|")+")$", ".", "./watch")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "PATH="+programDir(t)+string(os.PathListSeparator)+os.Getenv("PATH"),
		"GOFLAGS=-trimpath", "CGO_ENABLED=0", // as in the Makefile, so that the standard library is compiled already
		"GOWORK=off", "GORACE=atexit_sleep_ms=20 log_path="+filepath.Join(races, "race"), "TMPDIR="+t.TempDir())
	var stderr strings.Builder
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	harness.Must(t, err)
	// A test that fails early leaves its agent running: end the whole process group.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	harness.Must(t, cmd.Start())
	defer syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	results, other := readEvents(t, stdout)
	if err := cmd.Wait(); err != nil && len(results) == 0 {
		t.Fatalf("build and run the tests of %s: %v\n%s%s", modulePath, err, stderr.String(), other)
	}
	return results
}

// programDir is a folder with the program under the name consul. Each of the module's tests asks for
// the program's version before it starts an agent, so the program says it once, and a script repeats it.
func programDir(t *testing.T) string {
	t.Helper()
	built, err := harness.Binary()
	harness.Must(t, err)
	dir := t.TempDir()
	program, version := filepath.Join(dir, "program", "consul"), filepath.Join(dir, "version.json")
	harness.Must(t, os.Mkdir(filepath.Dir(program), 0o700))
	harness.Must(t, os.Symlink(filepath.Join(built, "lictor"), program))
	out, err := exec.Command(program, "version", "-format=json").Output()
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(version, out, 0o600))
	script := fmt.Sprintf("#!/bin/sh\n[ \"$*\" = 'version -format=json' ] && exec cat '%s'\nexec '%s' \"$@\"\n", version, program)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "consul"), []byte(script), 0o700))
	return dir
}

// readEvents reads what go test -json writes. It returns the results by test, and
// what was printed outside of any test.
func readEvents(t *testing.T, r io.Reader) (map[string]*result, string) {
	t.Helper()
	results := map[string]*result{}
	var other strings.Builder
	for dec := json.NewDecoder(bufio.NewReader(r)); ; {
		var event struct{ Action, Test, Output string }
		err := dec.Decode(&event)
		if errors.Is(err, io.EOF) {
			return results, other.String()
		}
		harness.Must(t, err)
		name, _, subtest := strings.Cut(event.Test, "/")
		if name == "" {
			other.WriteString(event.Output)
			continue
		}
		res := results[name]
		if res == nil {
			res = &result{}
			results[name] = res
		}
		switch event.Action {
		case "output":
			res.output.WriteString(event.Output)
		case "run", "pass", "fail", "skip":
			if !subtest {
				res.action = event.Action
			}
		}
	}
}
