package parselimit_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"lictor/rpc/wire/parselimit"
)

var repeat = strings.Repeat

func TestLimits(t *testing.T) {
	json, hcl, filter := parselimit.JSON[string], parselimit.HCL, parselimit.Filter
	regexps := func(lines string) error { return parselimit.Regexps(strings.Split(lines, "\n")...) }
	const deep, classes, steps = "more than 32 levels", "more than 64 classes", "smaller numbers"
	for name, row := range map[string]struct {
		check func(string) error
		text  string
		want  string // in the error; "" if the text is accepted
	}{
		"JSON at the limit":           {json, repeat(`{"a":[`, 16) + repeat("]}", 16), ""},
		"JSON above it":               {json, "[" + repeat(`{"a":[`, 16), deep},
		"JSON, side by side":          {json, "[" + repeat("[{}],", 100) + "1]", ""},
		"JSON, brackets in a string":  {json, `["\"` + repeat("[", 100) + `"]`, ""},
		"JSON, closed in strings":     {json, repeat(`["]",`, 33), deep},
		"JSON, after a backslash":     {json, `["\\",` + repeat("[", 32), deep},
		"JSON, closed before":         {json, repeat("]", 100) + repeat("[", 33), deep},
		"HCL at the limit":            {hcl, repeat("a {", 32) + repeat("}", 32) + " b {}", ""},
		"HCL above it":                {hcl, "a = " + repeat("[", 33), deep},
		"HCL, brackets in a comment":  {hcl, "# " + repeat("{", 100) + "\na {}", ""},
		"HCL, closed in comments":     {hcl, repeat("a { /* } */", 33), deep},
		"HCL, closed in heredocs":     {hcl, repeat("a { b = <<X\r\n}\nX\n", 33), deep},
		"HCL, closed in variables":    {hcl, repeat(`a { b = "${x}}"`, 33), deep},
		"filter at the limit":         {filter, repeat("(", 32) + "a == b" + repeat(")", 32), ""},
		"filter above it":             {filter, repeat("( ", 33), deep},
		"filter, collections":         {filter, repeat("any a as b {", 33), deep},
		"filter, side by side":        {filter, repeat("not (a not in b) or ", 100) + "a == b", ""},
		"filter, words in strings":    {filter, `a == "` + repeat("(not or ", 2000) + "\" or a == `" + repeat("(", 100) + "`", ""},
		"filter, closed in strings":   {filter, repeat("(a == `)` or ", 33), deep},
		"filter, after a backslash":   {filter, `a == "\" or ` + repeat("(", 33), deep},
		"filter, not at the limit":    {filter, repeat("not ", 32) + "a == b", ""},
		"filter, not above it":        {filter, repeat("not\t\r\n", 33) + "a == b", deep},
		"filter, a long list":         {filter, repeat("a == b or a == b and ", 1500) + "a == b", ""},
		"regexp at the limit":         {regexps, repeat("(", 32) + repeat(")", 32), ""},
		"regexp above it":             {regexps, repeat("(?:", 33), deep},
		"regexp, literal parentheses": {regexps, repeat(`\([(]\Q(\E`, 100), ""},
		"regexp, closed in classes":   {regexps, repeat(`([)]\)`, 33), deep},
		"regexp, ] begins a class":    {regexps, repeat(`([])][^])]`, 33), deep},
		"regexp, named classes":       {regexps, repeat(`([[:alpha:])]`, 33), deep},
		"regexp, ( in such classes":   {regexps, repeat(`[](][[:^alpha:](]`, 33), ""},
		"regexp, many names":          {regexps, "^(" + repeat("web-1.example|", 2000) + "db)$", ""},
		"regexp, usual repetitions":   {regexps, repeat(`^[0-9a-f]{64}\pL{1,63}$`+"\n", 2), ""},
		"regexp, large repetitions":   {regexps, repeat("a{1000}", 3000), steps},
		"regexp, repetitions add up":  {regexps, repeat("a{1000}\n", 20), steps},
		"regexp, a repeated class":    {regexps, `^\pL{990}$`, steps},
		"regexp, Unicode classes":     {regexps, repeat(`\pL`+"\n", 65), classes},
		"regexp, folded ranges":       {regexps, "(?i)" + repeat(`[B-\x{1E942}][B-𞥂]`, 33), classes},
		"regexp, invalid":             {regexps, "[", ""},
	} {
		err := row.check(row.text)
		if row.want == "" && err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want)) {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
	}
}

// parsers are the functions that need a check of this package before them, by the path of their package.
var parsers = map[string][]string{
	"regexp":                                {"Compile", "CompilePOSIX", "MatchString", "Match"},
	"regexp/syntax":                         {"Parse"},
	"github.com/hashicorp/go-bexpr":         {"CreateEvaluator", "CreateFilter"},
	"github.com/hashicorp/go-bexpr/grammar": {"Parse"},
	"github.com/hashicorp/hcl":              {"Parse", "ParseBytes", "ParseString", "Decode", "Unmarshal"},
	"github.com/hashicorp/hcl/hcl/parser":   {"Parse"},
	"github.com/hashicorp/hcl/json/parser":  {"Parse"},
}

// unchecked are the files that use such a parser without this package, with the reason.
var unchecked = map[string]string{
	"agent/acl/login/selector.go":            "filter.ParseTree has checked the regular expressions of the selector",
	"rpc/wire/filter/operators.go":           "filter.ParseTree has checked the regular expressions of the filter",
	"agent/config/parse.go":                  "only the operator writes configuration files",
	"agent/config/discover/keys.go":          "the pattern is from the configuration",
	"agent/config/discover/clouds/google.go": "the pattern is from the configuration",
}

// A file of the agent that begins to use a parser must not forget the limits.
func TestEveryParserHasALimit(t *testing.T) {
	root := os.DirFS("../../..")
	for _, folder := range []string{"agent", "gossip", "internal", "rpc", "tlsutil"} {
		err := fs.WalkDir(root, folder, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
				return err
			}
			text, err := fs.ReadFile(root, name)
			if err != nil || strings.Contains(string(text), "parselimit") || unchecked[name] != "" {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			for _, use := range parsersIn(file) {
				t.Errorf("%s uses %s: check the text with package parselimit first", name, use)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func parsersIn(file *ast.File) (uses []string) {
	functions := map[string][]string{} // by the name of the package in the file
	for _, spec := range file.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value)
		name := strings.TrimPrefix(path.Base(imported), "go-")
		if spec.Name != nil {
			name = spec.Name.Name
		}
		functions[name] = parsers[imported]
	}
	for node := range ast.Preorder(file) {
		selector, ok := node.(*ast.SelectorExpr)
		if !ok {
			continue
		}
		if pkg, ok := selector.X.(*ast.Ident); ok && slices.Contains(functions[pkg.Name], selector.Sel.Name) {
			uses = append(uses, pkg.Name+"."+selector.Sel.Name)
		}
	}
	return uses
}
