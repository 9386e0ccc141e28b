// Package manual lets tests read the examples in the manual, and keeps its generated tables equal to the tables in the code.
//
// A page marks the place of a table with two comments:
//
//	<!-- generated: commands -->
//	<!-- end -->
//
// A test beside the code's table, whose name begins with TestManual, passes the rows to Table. "make docs" runs these tests so that they
// write the pages.
package manual

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeVariable is the environment variable that makes Table write the page.
const writeVariable = "LICTOR_WRITE_DOCS"

const endMark = "<!-- end -->\n"

// Table fails the test unless the page has these rows under this name. page is a path below docs/, and the first row is the header.
// Cells are Markdown. Tests that write the same page must not run in parallel.
func Table(t testing.TB, page, name string, rows [][]string) {
	t.Helper()
	file := filepath.Join(root(t), "docs", page)
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	beginMark := "<!-- generated: " + name + " -->\n"
	before, rest, begins := strings.Cut(string(text), beginMark)
	got, after, ends := strings.Cut(rest, endMark)
	if !begins || !ends {
		t.Fatalf("docs/%s needs the lines %q and %q", page, beginMark, endMark)
	}
	switch want := "\n" + markdown(rows) + "\n"; {
	case got == want:
	case os.Getenv(writeVariable) == "":
		t.Errorf("the table %q in docs/%s differs from the code. To write it anew: make docs", name, page)
	default:
		if err := os.WriteFile(file, []byte(before+beginMark+want+endMark+after), 0o644); err != nil {
			t.Error(err)
		}
	}
}

var cellEscaper = strings.NewReplacer("|", `\|`, "\n", " ")

func markdown(rows [][]string) string {
	var b strings.Builder
	for i, row := range rows {
		for _, cell := range row {
			b.WriteString("| " + cellEscaper.Replace(cell) + " ")
		}
		b.WriteString("|\n")
		if i == 0 {
			b.WriteString(strings.Repeat("| --- ", len(row)) + "|\n")
		}
	}
	return b.String()
}

// root returns the folder of the module in which the test runs.
func root(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatalf("there is no go.mod above the working directory: %v", err)
	return ""
}
