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
	declaredTest = regexp.MustCompile(`(?m)^func (Test\w+)\(`)
)

// Each row of the table about libraries names our code and its tests, and these exist.
func TestTableOfLibraries(t *testing.T) {
	files, tests := goFilesAndTests(t)
	for _, row := range tableRows(t, "development.md", "## What we rely on in libraries") {
		cells := strings.Split(strings.Trim(row, "| "), " | ")
		if len(cells) != 4 {
			t.Errorf("this row does not have four cells: %s", row)
			continue
		}
		if !namedFile.MatchString(cells[0]) || !namedTest.MatchString(cells[3]) {
			t.Errorf("this row needs a file in its first cell, and a test in its last: %s", row)
		}
		for _, m := range namedFile.FindAllStringSubmatch(row, -1) {
			if !slices.ContainsFunc(files, func(path string) bool { return strings.HasSuffix(path, "/"+m[1]) }) {
				t.Errorf("the table names the file %s, which does not exist", m[1])
			}
		}
		for _, m := range namedTest.FindAllStringSubmatch(row, -1) {
			if !tests[m[1]] {
				t.Errorf("the table names %s, which does not exist", m[1])
			}
		}
	}
}

// tableRows returns the rows of the table in a section of a page, without the head of the table.
func tableRows(t *testing.T, page, heading string) []string {
	b, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(b), heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	rows := slices.DeleteFunc(strings.Split(section, "\n"), func(line string) bool { return !strings.HasPrefix(line, "|") })
	if len(rows) < 3 {
		t.Fatalf("%s has no table below %q", page, heading)
	}
	return rows[2:]
}

// goFilesAndTests returns the paths of all Go files of the project, and the names of all tests.
func goFilesAndTests(t *testing.T) (files []string, tests map[string]bool) {
	tests = map[string]bool{}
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
			tests[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files, tests
}
