//go:build lint

package docs_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	namedFile    = regexp.MustCompile("`([\\w/]+\\.go)`")
	namedTest    = regexp.MustCompile("`(Test\\w+)`")
	declaredTest = regexp.MustCompile(`(?m)^((?://.*\n)*)func (Test\w+)\(`)
)

const explanation = "// What we rely on in "

// Each row about a library names our code and its tests. These exist, and the first test explains the row.
func TestTableOfLibraries(t *testing.T) {
	files, tests := goFilesAndTests(t)
	for _, row := range libraryRows(t) {
		cells := strings.Split(strings.Trim(row, "| "), " | ")
		if len(cells) != 3 {
			t.Errorf("this row does not have three cells: %s", row)
			continue
		}
		if !namedFile.MatchString(cells[1]) || !namedTest.MatchString(cells[2]) {
			t.Errorf("this row needs a file in its second cell, and a test in its last: %s", row)
			continue
		}
		if first := namedTest.FindStringSubmatch(cells[2])[1]; !strings.Contains(tests[first], explanation) {
			t.Errorf("%s needs a comment with a line that begins with %q", first, explanation)
		}
		for _, m := range namedFile.FindAllStringSubmatch(row, -1) {
			if !slices.ContainsFunc(files, func(path string) bool { return strings.HasSuffix(path, "/"+m[1]) }) {
				t.Errorf("the table names the file %s, which does not exist", m[1])
			}
		}
		for _, m := range namedTest.FindAllStringSubmatch(row, -1) {
			if _, exists := tests[m[1]]; !exists {
				t.Errorf("the table names %s, which does not exist", m[1])
			}
		}
	}
}

// libraryRows returns the rows of all tables about libraries, without their heads.
func libraryRows(t *testing.T) (rows []string) {
	const page = "development/libraries.md"
	for paragraph := range strings.SplitSeq(prose(t, page), "\n\n") {
		if strings.HasPrefix(paragraph, "|") {
			rows = append(rows, strings.Split(strings.TrimSpace(paragraph), "\n")[2:]...)
		}
	}
	if len(rows) == 0 {
		t.Fatalf("%s has no table", page)
	}
	return rows
}

// goFilesAndTests returns the paths of all Go files of the project, and the comments of all tests by their names.
func goFilesAndTests(t *testing.T) (files []string, tests map[string]string) {
	tests = map[string]string{}
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		files = append(files, filepath.ToSlash(path))
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}
		b, err := os.ReadFile(path)
		for _, m := range declaredTest.FindAllSubmatch(b, -1) {
			tests[string(m[2])] += string(m[1])
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files, tests
}
