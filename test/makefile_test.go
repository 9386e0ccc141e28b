//go:build lint

package test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	makeAssignment = regexp.MustCompile(`(?m)^(\w+) *\??= *(.*)$`)
	makeReference  = regexp.MustCompile(`\$\(\w+\)`)
	makeInclude    = regexp.MustCompile(`(?m)^include \S+$`)
	ruleWithRecipe = regexp.MustCompile(`(?m)^([\w -]+):.*\n(?:if.*\n)?\t`)
	helpComment    = regexp.MustCompile(`(?m)^## ([\w-]+): `)
	// A -run pattern is an argument of go test, or the value of RUN for one target.
	runArgument  = regexp.MustCompile(` -run '([^']*)'`)
	runOfTarget  = regexp.MustCompile(`(?m)^([\w-]+): RUN = (.*)$`)
	packagePath  = regexp.MustCompile(`[ =]\./((?:test|agent|command|gossip|rpc|tlsutil)[\w/]*)`)
	flagArgument = regexp.MustCompile(` -([a-z][\w-]*)`)
	testFunction = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	flagVariable = regexp.MustCompile(`\bflag\.\w+\((?:&[\w.]+, )?"([\w-]+)"`)
)

// goTestFlags are the flags of go test itself that the Makefile uses.
var goTestFlags = strings.Fields("bench benchtime count exec json ldflags p parallel race run short skip tags timeout toolexec v vet")

// go test succeeds if -run selects no test, so a target of the Makefile would silently test nothing after a test has moved.
func TestMakefileFindsItsTests(t *testing.T) {
	makefile := readMakefile(t)
	commands, rule := 0, ""
	for line := range strings.Lines(makefile) {
		var packages []string
		for _, match := range packagePath.FindAllStringSubmatch(line, -1) {
			packages = append(packages, match[1])
			if _, err := os.Stat(filepath.Join("..", match[1])); err != nil {
				t.Errorf("the Makefile names a package that does not exist: %v", err)
			}
		}
		if !strings.HasPrefix(line, "\t") {
			rule = line
			continue
		}
		_, arguments, isGoTest := strings.Cut(line, "go test")
		if !isGoTest || len(packages) == 0 {
			continue
		}
		commands++
		checkFlags(t, arguments, packages)
		if match := runArgument.FindStringSubmatch(arguments); match != nil {
			checkPattern(t, match[1], packages)
		}
		for _, match := range runOfTarget.FindAllStringSubmatch(makefile, -1) {
			if strings.Contains(rule, match[1]) {
				checkPattern(t, match[2], packages)
			}
		}
	}
	if commands < 20 {
		t.Errorf("only %d commands with go test were found: this test no longer understands the Makefile", commands)
	}
}

// make test-agents skips the stories by their names, in all packages. A namesake in another package would run in neither target.
func TestStoriesHaveNoNamesakes(t *testing.T) {
	makefile := readMakefile(t)
	isStory, storyPackages := regexp.MustCompile(valueOf(t, makefile, "STORIES")[0]).MatchString, valueOf(t, makefile, "STORY_PACKAGES")
	err := fs.WalkDir(os.DirFS(".."), "test", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || slices.Contains(storyPackages, "./"+dir) {
			return err
		}
		for _, name := range findInTests(t, dir, testFunction) {
			if isStory(name) {
				t.Errorf("%s in %s has the name of a story in the Makefile: rename it", name, dir)
			}
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

func TestHelpHasEachTarget(t *testing.T) {
	makefile := readMakefile(t)
	names := func(expr *regexp.Regexp) (found []string) {
		for _, match := range expr.FindAllStringSubmatch(makefile, -1) {
			found = append(found, strings.Fields(match[1])...)
		}
		slices.Sort(found)
		return found
	}
	if targets, listed := names(ruleWithRecipe), names(helpComment); !slices.Equal(targets, listed) {
		t.Errorf("each target needs one comment \"## TARGET: what it does\"\ntargets:  %v\ncomments: %v", targets, listed)
	}
}

// piecesOf returns the stages of each piece.
func piecesOf(t *testing.T, makefile string) map[string][]string {
	t.Helper()
	pieces := map[string][]string{}
	for _, piece := range valueOf(t, makefile, "PIECES") {
		pieces[piece] = valueOf(t, makefile, piece+"_STAGES")
	}
	return pieces
}

// valueOf returns the words of a variable.
func valueOf(t *testing.T, makefile, variable string) []string {
	t.Helper()
	match := regexp.MustCompile(`(?m)^` + variable + ` += (.+)$`).FindStringSubmatch(makefile)
	if match == nil {
		t.Fatalf("the makefiles do not set %s", variable)
	}
	return strings.Fields(match[1])
}

// make succeeds for a phony target without a recipe, so a stage that has lost its recipe would pass. So would one whose tests all
// skip themselves outside of run.sh.
func TestEachStageHasARecipe(t *testing.T) {
	makefile := readMakefile(t)
	for _, stages := range piecesOf(t, makefile) {
		for _, stage := range stages {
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
}

func TestWorkflowRunsEachPiece(t *testing.T) {
	workflow, err := os.ReadFile("../.github/workflows/pieces.yml")
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, match := range regexp.MustCompile(`(?m)^ +- ([\w-]+)$`).FindAllStringSubmatch(string(workflow), -1) {
		got = append(got, match[1])
	}
	slices.Sort(got)
	if want := slices.Sorted(maps.Keys(piecesOf(t, readMakefile(t)))); !slices.Equal(got, want) {
		t.Errorf("the workflow runs the pieces %v, want %v", got, want)
	}
}

// test/all.sh accepts a skipped test whose message names another target.
func TestSkippedTestsNameATarget(t *testing.T) {
	makefile, claim := readMakefile(t), regexp.MustCompile(`\.Skipf?\(".*make ([a-z-]+) runs it`)
	err := filepath.WalkDir("..", func(path string, entry fs.DirEntry, err error) error {
		if path == filepath.Join("..", "bin") {
			return fs.SkipDir
		}
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		source, err := os.ReadFile(path)
		for _, match := range claim.FindAllStringSubmatch(string(source), -1) {
			if !strings.Contains(makefile, "\n## "+match[1]+": ") {
				t.Errorf("%s skips a test because make %s runs it, but there is no such target", path, match[1])
			}
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

// readMakefile returns the Makefile with the files that it includes, its continued lines joined, and its variables expanded.
func readMakefile(t *testing.T) string {
	t.Helper()
	read := func(name string) string {
		file, err := os.ReadFile(filepath.Join("..", name))
		if err != nil {
			t.Fatal(err)
		}
		return string(file)
	}
	makefile := makeInclude.ReplaceAllStringFunc(read("Makefile"), func(line string) string {
		return read(strings.TrimPrefix(line, "include "))
	})
	return expandVariables(strings.ReplaceAll(makefile, "\\\n", " "))
}

// expandVariables replaces the references to plain variables by their default values. It leaves the functions of make as they are.
func expandVariables(makefile string) string {
	values := map[string]string{}
	expand := func(text string) string {
		return makeReference.ReplaceAllStringFunc(text, func(reference string) string { return values[reference] })
	}
	for _, match := range makeAssignment.FindAllStringSubmatch(makefile, -1) {
		values["$("+match[1]+")"] = expand(match[2])
	}
	return strings.ReplaceAll(expand(makefile), "$$", "$")
}

// checkFlags checks that each package defines each flag that go test does not know.
func checkFlags(t *testing.T, arguments string, packages []string) {
	unquoted := regexp.MustCompile(`'[^']*'`).ReplaceAllString(arguments, "")
	for _, match := range flagArgument.FindAllStringSubmatch(unquoted, -1) {
		if slices.Contains(goTestFlags, match[1]) {
			continue
		}
		for _, pkg := range packages {
			if !slices.Contains(findInTests(t, pkg, flagVariable), match[1]) {
				t.Errorf("the Makefile gives the flag -%s to %s, which does not define it", match[1], pkg)
			}
		}
	}
}

// checkPattern checks that each alternative of a -run pattern selects a test, and that each package has a selected test.
// It ignores subtests.
func checkPattern(t *testing.T, pattern string, packages []string) {
	pattern, _, _ = strings.Cut(pattern, "/")
	if pattern == "^$" { // only benchmarks run
		return
	}
	selects := regexp.MustCompile(pattern).MatchString
	var selected []string
	for _, pkg := range packages {
		tests := slices.DeleteFunc(findInTests(t, pkg, testFunction), func(name string) bool { return !selects(name) })
		if len(tests) == 0 {
			t.Errorf("-run %s of the Makefile selects no test in %s", pattern, pkg)
		}
		selected = append(selected, tests...)
	}
	if strings.Contains(pattern, "|") {
		for name := range strings.SplitSeq(strings.Trim(pattern, "^()$"), "|") {
			if !slices.Contains(selected, name) {
				t.Errorf("the Makefile looks for %s in %v, and it is not there", name, packages)
			}
		}
	}
}

// findInTests returns the first group of each match in the test files of a package, whatever their build tags.
func findInTests(t *testing.T, pkg string, expr *regexp.Regexp) (found []string) {
	files, err := filepath.Glob(filepath.Join("..", pkg, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range expr.FindAllStringSubmatch(string(source), -1) {
			found = append(found, match[1])
		}
	}
	return found
}
