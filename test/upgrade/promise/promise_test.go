// Package promise compares today's program with the last release. No command, flag, configuration key, route, JSON field or
// metric of that release may be gone. See make test-upgrade.
//
// No list of these is written by hand. Each is read from both programs, or from both source trees, as a set of facts such as
// "flag kv get -recurse". The facts of the last release must be a subset of today's.
//
//   - Commands and flags come from the help texts. Configuration keys, with their effect and their reload, come from the schema.
//   - For routes, an agent answers OPTIONS for each path in the code of the last release.
//   - JSON fields and their types come from the answers to testdata/tour.txt, and from the Go types that are encoded or decoded. A hidden
//     secret counts as gone.
//   - Metrics and their labels come from a scrape after that tour, and those of rare events from the code.
//
// A wrong result that was corrected gets a row with its reason in exceptions_test.go.
package promise

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"

	"lictor/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func TestNothingIsGone(t *testing.T) {
	old, today := releases(t)
	for name, read := range map[string]func(*testing.T, *release) facts{
		"commands and flags":  func(t *testing.T, r *release) facts { return commandFacts(t, r, old) },
		"configuration keys":  keyFacts,
		"metrics in the code": metricsInCode,
		"routes":              func(t *testing.T, r *release) facts { return routeFacts(t, r, old) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before := read(t, old)
			judge(t, old, len(before), before.without(read(t, today)))
		})
	}
	for name, compare := range map[string]func(t *testing.T, old, today *release){
		"answers and metrics": compareTours,
		"JSON types":          compareJSONTypes,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			compare(t, old, today)
		})
	}
}

// facts is a set of things that a release has.
type facts map[string]bool

// without returns the facts that others lacks, sorted.
func (f facts) without(others facts) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f)), func(fact string) bool { return others[fact] })
}

// excused reports whether the list of exceptions permits that a fact of a release is gone.
func excused(old *release, fact string) bool {
	return slices.ContainsFunc(exceptions, func(e exception) bool {
		return e.commit == old.commit && regexp.MustCompile("^(?:"+e.facts+")$").MatchString(fact)
	})
}

// judge makes the test fail for each fact that is gone and has no exception. compared is the number of facts of the release.
func judge(t *testing.T, old *release, compared int, gone []string) {
	t.Helper()
	if compared == 0 {
		t.Fatalf("nothing was found in %s, so nothing was compared", old.commit)
	}
	for _, fact := range gone {
		if !excused(old, fact) {
			t.Errorf("gone since %s: %s", old.commit, fact)
		}
	}
	t.Logf("compared %d facts of %s", compared, old.commit)
}

// release is a program with its source.
type release struct {
	commit   string // "" for today's
	program  string
	dir      string                       // root of the source tree
	packages map[string]*packages.Package // of the program, by import path
}

// releases returns the release that the environment names, and today's.
func releases(t *testing.T) (old, today *release) {
	t.Helper()
	old = &release{commit: os.Getenv("LICTOR_TEST_OLD_COMMIT"), program: os.Getenv("LICTOR_TEST_OLD"), dir: t.TempDir()}
	if old.commit == "" || old.program == "" {
		t.Skip("make test-upgrade runs it")
	}
	root, err := filepath.Abs("../../..")
	harness.Must(t, err)
	bin, err := harness.Binary()
	harness.Must(t, err)
	today = &release{program: filepath.Join(bin, "lictor"), dir: root}

	output(t, root, "sh", "test/upgrade/source.sh", old.commit, old.dir)
	old.load(t)
	today.load(t)
	return old, today
}

// load reads the packages of the program, with their syntax and types.
func (r *release) load(t *testing.T) {
	t.Helper()
	paths := strings.Fields(output(t, r.dir, "go", "list", "-deps", "-f", "{{if and .Module .Module.Main}}{{.ImportPath}}{{end}}", "."))
	loaded, err := packages.Load(&packages.Config{Dir: r.dir, Mode: packages.LoadSyntax}, paths...)
	harness.Must(t, err)
	r.packages = map[string]*packages.Package{}
	for _, p := range loaded {
		if len(p.Errors) > 0 {
			t.Fatalf("load %s in %s: %v", p.PkgPath, r.dir, p.Errors)
		}
		r.packages[p.PkgPath] = p
	}
}

// below returns the packages in some folders and in their subfolders.
func (r *release) below(folders ...string) (found []*packages.Package) {
	for path, p := range r.packages {
		if slices.ContainsFunc(folders, func(folder string) bool { return strings.HasPrefix(path+"/", folder+"/") }) {
			found = append(found, p)
		}
	}
	return found
}

// output runs a program in dir, and returns its standard output. The test ends if the program fails.
func output(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		t.Fatalf("%s: %v\n%s", cmd, err, bytes.TrimSpace(exit.Stderr))
	}
	harness.Must(t, err)
	return string(out)
}
