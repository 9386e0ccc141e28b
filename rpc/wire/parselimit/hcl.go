package parselimit

import (
	"strings"

	"github.com/hashicorp/hcl/hcl/scanner"
	"github.com/hashicorp/hcl/hcl/token"
)

// HCL returns an error if the blocks and lists of an HCL text are nested too deeply. It uses the scanner of the library,
// because strings, comments and heredocs must end where they end for the parser.
func HCL(text string) error {
	if strings.Count(text, "{")+strings.Count(text, "[") <= MaxDepth {
		return nil
	}
	s := scanner.New([]byte(strings.ReplaceAll(text, "\r\n", "\n"))) // as the parser does
	s.Error = func(token.Pos, string) {}                             // the parser reports it
	for levels := depth(0); ; {
		switch s.Scan().Type {
		case token.LBRACE, token.LBRACK:
			if !levels.open() {
				return tooDeep("blocks")
			}
		case token.RBRACE, token.RBRACK:
			levels.close()
		case token.EOF:
			return nil
		}
	}
}
