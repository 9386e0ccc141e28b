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
	return runWithFakes(t, map[string]string{"make": fake}, script, args...)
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
	for _, c := range []struct {
		failing, output string
		status          int
	}{
		{"build", "made build\n", 10},
		{"lint", "made build\nmade lint\n", 11},
		{"test", "made build\nmade lint\nmade test\n", 12},
		{"nothing", "made build\nmade lint\nmade test\n", 0},
	} {
		if output, status := runWithFakeMake(t, c.failing, "../.ci/run"); output != c.output || status != c.status {
			t.Errorf("%s fails: status %d and %q, want %d and %q", c.failing, status, output, c.status, c.output)
		}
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

func TestAStageWithoutATestIsSkipped(t *testing.T) {
	runScript, err := filepath.Abs("run.sh")
	if err != nil {
		t.Fatal(err)
	}
	event := func(action, pkg, test string) string {
		return fmt.Sprintf(`echo '{"Action":%q,"Package":%q,"Test":%q,"Elapsed":0}';`, action, pkg, test)
	}
	const (
		packagePasses   = `echo '{"Action":"pass","Package":"a","Elapsed":0}';`
		nothingSelected = `echo '{"Action":"output","Package":"a","Output":"testing: warning: no tests to run"}';`
	)
	parentPasses := event("pass", "a", "TestA")
	for _, c := range []struct{ name, tests, result string }{
		{"one test passes", event("skip", "a", "TestAB") + parentPasses, "passed"},
		{"one subtest passes", event("skip", "a", "TestA/x") + event("pass", "a", "TestA/y") + parentPasses, "passed"},
		{"another package has a test", event("skip", "a", "TestA/x") + nothingSelected + event("pass", "b", "TestA"), "passed"},
		{"there is no test", "", "skipped"},
		{"all tests skip", event("skip", "a", "TestA"), "skipped"},
		{"all subtests skip", event("skip", "a", "TestA/x/y/z") + event("pass", "a", "TestA/x") + parentPasses, "skipped"},
		{"no subtest is selected", parentPasses + nothingSelected, "skipped"},
		{"the tests do not build", "exit 1;", "FAILED"},
	} {
		fakes := map[string]string{"make": "sh '" + runScript + "' -v tests", "go": fakeGotestsum, "tests": c.tests + packagePasses}
		output, status := runWithFakes(t, fakes, "all.sh", "only")
		if !regexp.MustCompile(`\nonly +`+c.result).MatchString(output) || (status == 0) != (c.result == "passed") {
			t.Errorf("%s: want the result %s, but the status is %d, and the output is\n%s", c.name, c.result, status, output)
		}
	}
}

// make succeeds for a phony target without a recipe, so a stage that has lost its recipe would pass. So would one whose tests all
// skip themselves outside of run.sh.
func TestEachStageHasARecipe(t *testing.T) {
	makefile := readMakefile(t)
	stages := regexp.MustCompile(`(?m)^STAGES \?= (.+)$`).FindStringSubmatch(makefile)
	if stages == nil {
		t.Fatal("the Makefile has no STAGES")
	}
	for stage := range strings.FieldsSeq(stages[1]) {
		recipe := regexp.MustCompile(`(?m)^([\w-]+ )*` + stage + `( [\w-]+)*:.*(\n\t.*)+`).FindString(makefile)
		if recipe == "" {
			t.Errorf("the stage %s has no recipe", stage)
		}
		for line := range strings.Lines(recipe) {
			if strings.Contains(line, "go test") && !strings.Contains(line, "test/run.sh") {
				t.Errorf("the stage %s runs go test without test/run.sh: %s", stage, line)
			}
		}
	}
}
