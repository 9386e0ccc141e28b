//go:build lint

package advice

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// A message is a string in the product's source. Strings that are joined by + are one message.
type message struct {
	file string
	line int
	text string // with %s for each operand that is no literal
	says string // text on one line, with the program's name filled in
}

func (m message) String() string { return fmt.Sprintf("%s:%d: %s", m.file, m.line, m.says) }

const (
	commandPattern = `\blictor [a-z]|\btls (cert|ca) [a-z]|\bchmod |\bforce-leave it|[Rr]un (the|this) (same )?command (on|there)`
	// An imperative begins a sentence or a clause.
	imperativePattern = `(^|[.:;,?] |\(|\b(or|and|then|first) )(?i:set|add|remove|delete|give|put|use|pass|run|start|restart|reload|copy|move|` +
		`create|correct|replace|renew|install|rename|change|turn|name|list|raise|lower|write|save|append|repeat|fix|unset|leave out|restore|` +
		`evict|revoke|rotate|configure|enable|disable|try|point|choose|issue|get|make|specify) `
	// A setting has an underscore or a dot, or is one of a few plain words.
	namePattern = `\b[a-zA-Z]+_[a-zA-Z]|\b[a-z]{2,}\.[a-z]{2,}|(^|[ ("])-[a-z]{2}|\b(encrypt|authority|bootstrap)\b|\bjoin token|\bnode-id\b`
)

var (
	namesCommand = regexp.MustCompile(commandPattern)
	ordersName   = regexp.MustCompile(imperativePattern + `[^.]*?(` + namePattern + `)|(` + namePattern + `).*` + imperativePattern)

	securityWords = regexp.MustCompile(`(?i)cert|token|\bCAs?\b|\bca_|tls|encrypt|keyring|keygen|(gossip|new|private|primary) key|key_file|` +
		`join|authority|evict|\bsecure\b|verify_|\bacl\b`)
	securityFiles = regexp.MustCompile(`^(tlsutil|command/security|agent/(trust|encryption|server/trust))/`)
)

// isAdvice reports whether m names a command, or has an imperative and the name of a setting, a flag or a file.
func (m message) isAdvice() bool {
	return namesCommand.MatchString(m.says) || ordersName.MatchString(m.says)
}

// isAboutSecurity reports whether m is about keys, certificates, joining or tokens.
func (m message) isAboutSecurity() bool {
	return securityFiles.MatchString(m.file) || securityWords.MatchString(m.says)
}

// A source has what the tests need to know about the repository.
type source struct {
	messages []message
	tests    map[string]bool
}

var (
	onlyForTests = regexp.MustCompile(`^(test|docs|packaging)/|test/|/testdata/`)
	onlyHelp     = regexp.MustCompile(`^agent/(config/(schema_table|flags)|telemetry/documented)\.go$|^command/(cli/)?(help|completion)\.go$`)
	testName     = regexp.MustCompile(`^func (Test\w+)\(`)
)

func readSource(t *testing.T) *source {
	t.Helper()
	s, err := sourceOnce()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

var sourceOnce = sync.OnceValues(func() (*source, error) {
	s := &source{tests: map[string]bool{}}
	root := os.DirFS("../..")
	err := fs.WalkDir(root, ".", func(name string, _ fs.DirEntry, err error) error {
		if name == "bin" || name == "dist" {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(name, ".go") {
			return err
		}
		content, err := fs.ReadFile(root, name)
		switch {
		case err != nil:
			return err
		case strings.HasSuffix(name, "_test.go"):
			for line := range strings.Lines(string(content)) {
				if m := testName.FindStringSubmatch(line); m != nil {
					s.tests[m[1]] = true
				}
			}
		case !onlyForTests.MatchString(name) && !onlyHelp.MatchString(name):
			return s.addMessages(name, content)
		}
		return nil
	})
	return s, err
})

func (s *source) addMessages(name string, content []byte) error {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, content, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	arguments := map[ast.Node][]ast.Expr{} // what follows an argument in its call
	joined := map[ast.Node]bool{}          // the parts of messages
	ast.Inspect(file, func(n ast.Node) bool {
		if sum, ok := n.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
			joined[sum.X], joined[sum.Y] = true, true
		}
		if call, ok := n.(*ast.CallExpr); ok {
			for i, arg := range call.Args {
				arguments[arg] = call.Args[i+1:]
			}
		}
		if isHelp(n) {
			return false
		}
		text, says := join(n)
		if joined[n] || !strings.Contains(text, " ") {
			return true
		}
		m := message{name, files.Position(n.Pos()).Line, text, strings.Join(strings.Fields(fillProgram(says, arguments[n])), " ")}
		m.says = strings.ReplaceAll(m.says, operand, "%s")
		s.messages = append(s.messages, m)
		return true
	})
	return nil
}

// operand stands for a part of a message that is no literal. It differs from the verbs of a format.
const operand = "\x00"

// join returns the string that n spells, in the two forms of a message. It returns "" if n is neither a string nor a sum.
func join(n ast.Node) (text, says string) {
	switch n := n.(type) {
	case *ast.BasicLit:
		if n.Kind == token.STRING {
			text, _ = strconv.Unquote(n.Value) // the parser has checked it
		}
		return text, text
	case *ast.BinaryExpr:
		if n.Op != token.ADD {
			break
		}
		for _, part := range []ast.Expr{n.X, n.Y} {
			switch partText, partSays := join(part); {
			case partText != "":
				text, says = text+partText, says+partSays
			case isProgram(part):
				text, says = text+"%s", says+"lictor"
			default:
				text, says = text+"%s", says+operand
			}
		}
	}
	return text, says
}

var verb = regexp.MustCompile(`%(\[\d\])?[-+#.\d]*[a-z]`)

// fillProgram puts the program's name into a format, wherever that is the argument.
func fillProgram(format string, args []ast.Expr) string {
	i := -1
	return verb.ReplaceAllStringFunc(format, func(v string) string {
		i++
		if v[1] == '[' {
			i = int(v[2] - '1')
		}
		if i < len(args) && isProgram(args[i]) {
			return "lictor"
		}
		return v
	})
}

func isProgram(n ast.Node) bool { return strings.EqualFold(lastName(n), "program") }

// lastName returns the name of a variable, a field or a function, without what qualifies it.
func lastName(n ast.Node) string {
	switch n := n.(type) {
	case *ast.Ident:
		return n.Name
	case *ast.SelectorExpr:
		return n.Sel.Name
	}
	return ""
}

// isHelp reports whether n is the description of a command or of a flag.
func isHelp(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.KeyValueExpr:
		return slices.Contains([]string{"Name", "Summary", "About", "Details", "Example"}, lastName(n.Key))
	case *ast.CallExpr:
		method, ok := n.Fun.(*ast.SelectorExpr)
		return ok && lastName(method.X) == "fs" && len(n.Args) >= 3
	}
	return false
}
