package test

import (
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
	script, err := filepath.Abs(script)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	fake := "#!/bin/sh\nfor target; do :; done\necho made $target\ntest $target != " + failing + "\n"
	if err := os.WriteFile(filepath.Join(dir, "make"), []byte(fake), 0o700); err != nil {
		t.Fatal(err)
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

// make succeeds for a phony target without a recipe, so a stage that has lost its recipe would pass.
func TestEachStageHasARecipe(t *testing.T) {
	makefile := readMakefile(t)
	stages := regexp.MustCompile(`(?m)^STAGES \?= (.+)$`).FindStringSubmatch(makefile)
	if stages == nil {
		t.Fatal("the Makefile has no STAGES")
	}
	for stage := range strings.FieldsSeq(stages[1]) {
		if !regexp.MustCompile(`(?m)^([\w-]+ )*` + stage + `( [\w-]+)*:.*\n\t`).MatchString(makefile) {
			t.Errorf("the stage %s has no recipe", stage)
		}
	}
}
