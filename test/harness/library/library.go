// Package library reads the source of a library in the version that is being built. Tests compare it with the texts, numbers and
// fields that the library does not export, and that Lictor has to know. See docs/development/libraries.md.
package library

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

// Source is the source of one package, without its tests.
type Source struct {
	path  string
	files []*ast.File
	scope *types.Scope
}

// Read parses the package with this import path.
func Read(t testing.TB, path string) *Source {
	t.Helper()
	var complaint bytes.Buffer
	list := exec.Command("go", "list", "-find", "-json=Dir,GoFiles", path)
	list.Stderr = &complaint
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list %s: %v: %s", path, err, &complaint)
	}
	var found struct {
		Dir     string
		GoFiles []string
	}
	if err := json.Unmarshal(out, &found); err != nil {
		t.Fatal(err)
	}
	s, positions := &Source{path: path}, token.NewFileSet()
	for _, name := range found.GoFiles {
		file, err := parser.ParseFile(positions, filepath.Join(found.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		s.files = append(s.files, file)
	}
	// Imports are not read, which causes errors. Constants and the names of fields are known all the same.
	checker := types.Config{IgnoreFuncBodies: true, Error: func(error) {}}
	pkg, _ := checker.Check(path, positions, s.files, nil)
	s.scope = pkg.Scope()
	return s
}

// Texts returns the string literals that are the first argument of a function or method with one of these names.
func (s *Source) Texts(functions ...string) (texts []string) {
	for _, file := range s.files {
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || len(call.Args) == 0 {
				continue
			}
			function, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || !slices.Contains(functions, function.Sel.Name) {
				continue
			}
			if literal, ok := call.Args[0].(*ast.BasicLit); ok && literal.Kind == token.STRING {
				text, _ := strconv.Unquote(literal.Value) // the parser has accepted it
				texts = append(texts, text)
			}
		}
	}
	return texts
}

// Number returns the value of an integer constant.
func (s *Source) Number(t testing.TB, name string) int64 {
	t.Helper()
	if c, ok := s.scope.Lookup(name).(*types.Const); ok {
		if n, exact := constant.Int64Val(c.Val()); exact {
			return n
		}
	}
	t.Fatalf("%s has no constant %s", s.path, name)
	return 0
}

// Fields returns the names of the fields of a struct type, in their order.
func (s *Source) Fields(t testing.TB, name string) (fields []string) {
	t.Helper()
	if declared := s.scope.Lookup(name); declared != nil {
		if st, ok := declared.Type().Underlying().(*types.Struct); ok {
			for field := range st.Fields() {
				fields = append(fields, field.Name())
			}
			return fields
		}
	}
	t.Fatalf("%s has no struct %s", s.path, name)
	return nil
}
