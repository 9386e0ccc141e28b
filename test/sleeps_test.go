package test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// reasonForSleep matches the comment that a sleep on the real clock needs. The comment ends on the sleep's line, or on the line above.
	// "simulated time:" is for a helper that sleeps only in synctest bubbles, if realSleeps cannot tell.
	reasonForSleep = regexp.MustCompile(`(?i)\b(real|simulated) time: \S`)
	codeOfTests    = regexp.MustCompile(`_test\.go$|test/.*\.go$`)

	// skippedFolders have no tests, except for simulation, whose servers and faults all run in one bubble.
	skippedFolders = []string{".git", "bin", "dist", "testdata", "simulation"}
)

// A sleep on the real clock is too short on a busy machine, and too long on any other.
func TestSleepsHaveAReason(t *testing.T) {
	t.Parallel()
	positions := token.NewFileSet()
	for _, files := range parseTests(t, positions) {
		for _, sleep := range realSleeps(files) {
			if at := positions.Position(sleep.Pos()); !hasReason(positions, files[at.Filename], at.Line) {
				t.Errorf(`%s sleeps on the real clock. Wait for a state (expect.Eventually, harness.Await), or use testing/synctest. `+
					`If the duration is an input of the test, say so: "// real time: the length of the fault"`, at)
			}
		}
	}
}

// parseTests returns the files of all tests and their helpers, by folder and path.
func parseTests(t *testing.T, positions *token.FileSet) map[string]map[string]*ast.File {
	folders := map[string]map[string]*ast.File{}
	err := filepath.WalkDir("..", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(skippedFolders, entry.Name()):
			return fs.SkipDir
		case !codeOfTests.MatchString(filepath.ToSlash(name)):
			return nil
		}
		folder := filepath.Dir(name)
		if folders[folder] == nil {
			folders[folder] = map[string]*ast.File{}
		}
		folders[folder][name], err = parser.ParseFile(positions, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return folders
}

// realSleeps returns the sleeps that a package reaches from main and from its exported names, such as tests. It follows names and knows
// no types. A function that starts a synctest bubble counts as simulated as a whole, because its table of cases stands outside the bubble.
func realSleeps(files map[string]*ast.File) (sleeps []ast.Node) {
	declared := declarations(files)
	visited := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if visited[name] {
			return
		}
		visited[name] = true
		if startsBubble(declared, name, map[string]bool{}) {
			return
		}
		for _, declaration := range declared[name] {
			ast.PreorderStack(declaration, nil, func(node ast.Node, parents []ast.Node) bool {
				if isSleep(node, parents) {
					sleeps = append(sleeps, node)
				}
				if used, ok := node.(*ast.Ident); ok {
					visit(used.Name)
				}
				return true
			})
		}
	}
	for name := range declared {
		if name == "main" || ast.IsExported(name) {
			visit(name)
		}
	}
	return sleeps
}

// declarations returns the code behind each name of a package. Methods stand under the name of their type.
func declarations(files map[string]*ast.File) map[string][]ast.Node {
	declared := map[string][]ast.Node{}
	for _, file := range files {
		ast.Inspect(file, func(node ast.Node) bool {
			var name string
			switch node := node.(type) {
			case *ast.FuncDecl:
				name = node.Name.Name
				if node.Recv != nil {
					name, _, _ = strings.Cut(strings.TrimPrefix(types.ExprString(node.Recv.List[0].Type), "*"), "[")
				}
			case *ast.TypeSpec:
				name = node.Name.Name
			case *ast.ValueSpec:
				name = node.Names[0].Name
			default:
				return true
			}
			declared[name] = append(declared[name], node)
			return false
		})
	}
	return declared
}

// startsBubble reports whether a function starts a synctest bubble, itself or through other functions of its package.
func startsBubble(declared map[string][]ast.Node, function string, visited map[string]bool) bool {
	if visited[function] {
		return false
	}
	visited[function] = true
	for _, declaration := range declared[function] {
		for node := range ast.Preorder(declaration) {
			if name := callee(node); name == "synctest.Test" || name == "expect.BubbleWithYamux" || startsBubble(declared, name, visited) {
				return true
			}
		}
	}
	return false
}

// isSleep matches time.Sleep, sleep.For, and a receive from time.After that is not a case of a select.
func isSleep(node ast.Node, parents []ast.Node) bool {
	receive, ok := node.(*ast.UnaryExpr)
	if !ok || callee(receive.X) != "time.After" {
		return callee(node) == "time.Sleep" || callee(node) == "sleep.For"
	}
	clause, inSelect := parents[len(parents)-2].(*ast.CommClause)
	return !inSelect || clause.Comm != parents[len(parents)-1]
}

// callee returns the name of the function that node calls, or "" if node is not a call.
func callee(node ast.Node) string {
	if call, ok := node.(*ast.CallExpr); ok {
		return types.ExprString(call.Fun)
	}
	return ""
}

func hasReason(positions *token.FileSet, file *ast.File, line int) bool {
	return slices.ContainsFunc(file.Comments, func(comment *ast.CommentGroup) bool {
		end := positions.Position(comment.End()).Line
		return (end == line || end == line-1) && reasonForSleep.MatchString(comment.Text())
	})
}
