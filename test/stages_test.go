// Package test checks the repository itself: its imports, its makefiles and its scripts. The folders below it test whole agents, each on
// one subject.
package test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// runWithFakeMake runs a script of the repository with a make that prints its target, and fails for the target failing.
func runWithFakeMake(t *testing.T, failing, script string, args ...string) (output string, status int) {
	t.Helper()
	fake := "for target; do :; done\necho made $target\ntest $target != " + failing
	return runWithFakes(t, map[string]string{"make": fake, "go": ""}, script, args...)
}

// runWithFakes runs a script of the repository in an empty folder. fakes has shell scripts that replace programs, by their names.
func runWithFakes(t *testing.T, fakes map[string]string, script string, args ...string) (output string, status int) {
	t.Helper()
	script, err := filepath.Abs(script)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, fake := range fakes {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+fake+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), "sh", append([]string{script}, args...)...)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + dir + string(os.PathListSeparator) + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func TestStatusOfCINamesTheStep(t *testing.T) {
	steps := []string{"build", "lint", "test", "test-agents", "test-secure", "PLATFORMS=linux/amd64", "cross-short"} // last arguments of make
	for i, failing := range steps {
		output, status := runWithFakeMake(t, failing, "../.ci/run")
		if !strings.HasSuffix(output, "made "+failing+"\n") || status != 10+i {
			t.Errorf("%s fails: the status is %d, want %d, and no further step in the output:\n%s", failing, status, 10+i, output)
		}
	}
	if output, status := runWithFakeMake(t, "nothing", "../.ci/run"); strings.Count(output, "made ") != len(steps) || status != 0 {
		t.Errorf("the status is %d, want 0 and %d steps in the output:\n%s", status, len(steps), output)
	}
}

func TestAllStagesRunAfterAFailure(t *testing.T) {
	for _, c := range []struct {
		failing, table string
		status         int
	}{
		{"first", `first +FAILED +\d+ .*\nsecond +passed +\d+ `, 1},
		{"second", `first +passed +\d+ .*\nsecond +FAILED +\d+ `, 1},
		{"nothing", `first +passed +\d+ .*\nsecond +passed +\d+ `, 0},
	} {
		output, status := runWithFakeMake(t, c.failing, "all.sh", "first", "second")
		if !regexp.MustCompile(`(?s:made first.*made second.*)`+c.table).MatchString(output) || status != c.status {
			t.Errorf("%s fails: status %d, want %d, and the output is\n%s", c.failing, status, c.status, output)
		}
	}
}

// fakeGotestsum stands in for "go tool gotestsum". It runs the command after "--", and writes its output to the file of --jsonfile.
const fakeGotestsum = `events=/dev/null
while [ "$1" != -- ]; do [ "$1" != --jsonfile ] || events=$2; shift; done
shift
"$@" >"$events"`

// event returns a shell command that prints an event of go test -json.
func event(action, pkg, test string) string {
	return fmt.Sprintf(`echo '{"Action":%q,"Package":%q,"Test":%q,"Elapsed":0}';`, action, pkg, test)
}

// skip returns a shell command that prints the events of a test of package a that logs some messages and skips itself.
func skip(test string, messages ...string) (command string) {
	for _, message := range messages {
		output := fmt.Sprintf(`{"Action":"output","Package":"a","Test":%q,"Output":"    a_test.go:1: %s\n"}`, test, message)
		command += `printf '%s\n' '` + output + "';"
	}
	return command + event("skip", "a", test)
}

// runStages runs test/all.sh with the stages first and second-short. Each one calls test/run.sh, with a script in place of go test.
func runStages(t *testing.T, first, second string) (output string, status int) {
	t.Helper()
	runScript, err := filepath.Abs("run.sh")
	if err != nil {
		t.Fatal(err)
	}
	return runWithFakes(t, map[string]string{
		"make": "for stage; do :; done\nsh '" + runScript + "' -v $stage -race ./a ./b -run . -seed 7",
		"go":   fakeGotestsum, "first": first, "second-short": second,
	}, "all.sh", "first", "second-short")
}

func TestResultOfAStage(t *testing.T) {
	const nothingSelected = `echo '{"Action":"output","Package":"a","Output":"testing: warning: no tests to run"}';`
	passes := event("pass", "a", "TestA")
	elsewhere := func(test string) string { return skip(test, "make third runs it") }
	for _, c := range []struct{ name, tests, result string }{
		{"one test passes", elsewhere("TestAB") + passes, "passed"},
		{"one subtest passes", elsewhere("TestA/x") + event("pass", "a", "TestA/y") + passes, "passed"},
		{"another package has a test", elsewhere("TestA/x") + nothingSelected + event("pass", "b", "TestA"), "passed"},
		{"there is no test", "", "skipped"},
		{"all tests skip", elsewhere("TestA"), "skipped"},
		{"all subtests skip", elsewhere("TestA/x/y/z") + event("pass", "a", "TestA/x") + passes, "skipped"},
		{"no subtest is selected", passes + nothingSelected, "skipped"},
		{"a test lacks a program", skip("TestB", "dig is not installed") + passes, "skipped"},
		{"a test skips without a reason", event("skip", "a", "TestB") + passes, "skipped"},
		{"a test is a known fault", skip("TestB", "before", "known fault: example", "cleanup") + passes, "passed"},
		{"a test passes in another stage", skip("TestOfSecond", "it needs Consul") + passes, "passed"},
		{"another stage should run a test, and does not", skip("TestB", "make second-short runs it") + passes, "skipped"},
		{"a stage skips its own test", skip("TestB", "make first runs it") + passes, "skipped"},
		{"a short form skips the test of its full form", skip("TestB", "make second runs it") + passes, "skipped"},
		{"the tests do not build", "exit 1;", "FAILED"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			output, status := runStages(t, c.tests+`echo '{"Action":"pass","Package":"a","Elapsed":0}'`, event("pass", "a", "TestOfSecond"))
			if !regexp.MustCompile(`\nfirst +`+c.result).MatchString(output) || (status == 0) != (c.result == "passed") {
				t.Errorf("want the result %s, but the status is %d, and the output is\n%s", c.result, status, output)
			}
		})
	}
}

func TestInconclusiveTestIsRepeatedOnceAlone(t *testing.T) {
	passes := event("pass", "a", "TestA/x")
	const inconclusive = `printf '/src/a\t^TestA$/^x$\ta timeout\n' >>"$LICTOR_TEST_INCONCLUSIVE";`
	for _, c := range []struct{ name, together, alone, result string }{
		{"it passes alone", passes, passes, "passed"},
		{"it fails alone", passes, "exit 1", "FAILED"},
		{"it does not run alone", passes, event("skip", "a", "TestA/x"), "FAILED"},
		{"a part does not run alone", passes, event("skip", "a", "TestA/x/y") + event("pass", "a", "TestA/x/z") + passes, "FAILED"},
		{"another test has failed", passes + "exit 1", passes, "FAILED"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			first := `if [ -n "$LICTOR_TEST_INCONCLUSIVE" ]; then ` + inconclusive + inconclusive + c.together + "\n" +
				`else echo "alone: $*" >&2; ` + c.alone + "\nfi"
			output, status := runStages(t, first, passes)
			if !regexp.MustCompile(`\nfirst +`+c.result).MatchString(output) || (status == 0) != (c.result == "passed") {
				t.Errorf("want the result %s, but the status is %d, and the output is\n%s", c.result, status, output)
			}
			for _, want := range []string{"alone: -race /src/a -run . -seed 7 -run ^TestA$/^x$\n", "first: INCONCLUSIVE: /src/a ^TestA$/^x$: a timeout\n"} {
				if strings.Count(output, want) != 1 {
					t.Errorf("want the line %q once, but the output is\n%s", want, output)
				}
			}
		})
	}
}
