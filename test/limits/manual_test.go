package limits

import (
	"fmt"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/internal/limit"
	"lictor/test/harness"
	"lictor/test/harness/manual"
)

// This file ties the table to the manual and to the source.

func TestManualLimits(t *testing.T) {
	for _, subject := range table {
		rows := [][]string{{"", "limit", "above it", "name"}}
		for _, row := range subject.rows {
			var figures []any
			for _, f := range row.figures {
				figures = append(figures, f.format(f.value(t)))
			}
			text := fmt.Sprintf(row.limit, figures...)
			if strings.Contains(text, "%!") {
				t.Errorf("%s: the text does not fit the figures: %s", row.name, text)
			}
			name := ""
			if row.id != "" {
				name = "`" + string(row.id) + "`"
			}
			rows = append(rows, []string{row.name, text, row.above, name})
		}
		const aboveColumn, nameColumn = 2, 3
		if !slices.ContainsFunc(subject.rows, func(r row) bool { return r.id != "" }) {
			dropColumn(rows, nameColumn)
		}
		if !slices.ContainsFunc(subject.rows, func(r row) bool { return r.above != "refused" }) { // the page says that once
			dropColumn(rows, aboveColumn)
		}
		page := "reference/limits.md"
		if subject.name == "background" { // an operator can neither see nor change these
			page = "development/architecture.md"
		}
		manual.Table(t, page, subject.name, rows)
	}
}

func dropColumn(rows [][]string, column int) {
	for i := range rows {
		rows[i] = slices.Delete(rows[i], column, column+1)
	}
}

// An operator who meets a name in a metric or in "lictor health" finds it in the manual.
func TestEveryNameHasARow(t *testing.T) {
	missing := limit.Names()
	for _, subject := range table {
		for _, row := range subject.rows {
			missing = slices.DeleteFunc(missing, func(name limit.Name) bool { return name == row.id })
		}
	}
	if len(missing) > 0 {
		t.Errorf("table_test.go has no row with the id %q", missing)
	}
}

// A constant whose name begins with "max" has a row in the table, or a reason why it needs none. Durations are exempt.
func TestEveryLimitIsListed(t *testing.T) {
	listed := map[string]bool{}
	for _, subject := range table {
		for _, row := range subject.rows {
			for _, name := range row.alsoCovers {
				listed[name] = true
			}
			for _, f := range row.figures {
				for _, name := range f.constants {
					listed[name] = true
				}
			}
		}
	}
	unlisted, err := os.ReadFile("testdata/unlisted.txt")
	harness.Must(t, err)
	for line := range strings.Lines(string(unlisted)) {
		if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
			for _, name := range words[1:] {
				listed[words[0]+"."+name] = true
			}
		}
	}
	constants := productConstants(t)
	looksLikeALimit := regexp.MustCompile(`\.[mM]ax[A-Z]`)
	for _, name := range slices.Sorted(maps.Keys(constants)) {
		if looksLikeALimit.MatchString(name) && !listed[name] && !constants.isDuration(name) {
			t.Errorf("%s: add a row to table_test.go if a user can meet this limit, or else add it to testdata/unlisted.txt", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		if constants[name] == nil {
			t.Errorf("%s does not exist: remove it from table_test.go or testdata/unlisted.txt", name)
		}
	}
}

// A row that has no trials names tests that exist.
func TestEveryRowHasATest(t *testing.T) {
	for _, subject := range table {
		for _, row := range subject.rows {
			lacksTrials := len(row.figures) == 0 || slices.ContainsFunc(row.figures, func(f figure) bool { return f.trials == nil })
			if lacksTrials && len(row.testedBy) == 0 {
				t.Errorf("%s: the row needs trials for each figure, or testedBy", row.name)
			}
			for _, place := range row.testedBy {
				file, test, _ := strings.Cut(place, ":")
				if text, _ := os.ReadFile("../../" + file); !strings.Contains(string(text), "func "+test+"(") {
					t.Errorf("%s: there is no test %s", row.name, place)
				}
			}
		}
	}
}

// value returns the figure: the value of its constants, which must be equal.
func (f figure) value(t testing.TB) int {
	n := f.literal
	for _, name := range f.constants {
		value, ok := productConstants(t).value(name)
		if !ok || n != 0 && n != value {
			t.Fatalf("the constant %s is missing, or has another value than %d", name, n)
		}
		n = value
	}
	return n / max(1, f.divisor)
}

// format writes a figure as the manual does.
func (f figure) format(n int) string {
	for i, unit := range []string{"GiB", "MiB", "KiB"} {
		if size := 1 << (30 - 10*i); f.isSize && n%size == 0 {
			return fmt.Sprint(n/size, " ", unit)
		}
	}
	text := strconv.Itoa(n)
	for i := len(text) - 3; n >= 10_000 && i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	if f.isSize {
		text += " bytes"
	}
	return text
}

// constants has the expressions of constants, by names of the form FOLDER.NAME.
type constants map[string]ast.Expr

func productConstants(t testing.TB) constants {
	all, err := readConstants()
	harness.Must(t, err)
	return all
}

// readConstants parses the product's source. Most limits are not exported, so the table cannot import them.
var readConstants = sync.OnceValues(func() (constants, error) {
	all, root := constants{}, os.DirFS("../..")
	isProduct := regexp.MustCompile(`^(agent|command|gossip|internal|rpc|tlsutil)/.*\.go$`)
	isTest := regexp.MustCompile(`_test\.go$|test/|/testdata/`)
	err := fs.WalkDir(root, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !isProduct.MatchString(name) || isTest.MatchString(name) {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), "../../"+name, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if decl, ok := node.(*ast.GenDecl); ok && decl.Tok == token.CONST {
				all.add(path.Dir(name), decl)
			}
		}
		return nil
	})
	return all, err
})

func (c constants) add(folder string, decl *ast.GenDecl) {
	for _, spec := range decl.Specs {
		spec := spec.(*ast.ValueSpec)
		for i, value := range spec.Values {
			c[folder+"."+spec.Names[i].Name] = value
		}
	}
}

// isDuration reports whether the expression of a constant uses package time.
func (c constants) isDuration(name string) bool {
	for node := range ast.Preorder(c[name]) {
		if id, ok := node.(*ast.Ident); ok && id.Name == "time" {
			return true
		}
	}
	return false
}

// value computes a constant that consists of integers, operators, units of time and other constants of its folder.
func (c constants) value(name string) (n int, ok bool) {
	folder, _, _ := strings.Cut(name, ".")
	value, ok := constant.Int64Val(c.compute(folder, c[name]))
	return int(value), ok
}

func (c constants) compute(folder string, expr ast.Expr) constant.Value {
	switch e := expr.(type) {
	case *ast.BasicLit:
		return constant.MakeFromLiteral(e.Value, e.Kind, 0)
	case *ast.Ident:
		return c.compute(folder, c[folder+"."+e.Name])
	case *ast.SelectorExpr:
		if unit, ok := map[string]time.Duration{"Second": time.Second, "Minute": time.Minute, "Hour": time.Hour}[e.Sel.Name]; ok {
			return constant.MakeInt64(int64(unit))
		}
	case *ast.BinaryExpr:
		x, y := c.compute(folder, e.X), c.compute(folder, e.Y)
		switch e.Op {
		case token.SHL:
			bits, _ := constant.Uint64Val(y)
			return constant.Shift(x, e.Op, uint(bits))
		case token.QUO:
			return constant.BinaryOp(x, token.QUO_ASSIGN, y) // the division of integers
		}
		return constant.BinaryOp(x, e.Op, y)
	}
	return constant.MakeUnknown()
}
