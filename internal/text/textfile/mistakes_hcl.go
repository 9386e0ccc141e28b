package textfile

import (
	"bytes"
	"cmp"
	"strings"

	"github.com/hashicorp/hcl/hcl/scanner"
	"github.com/hashicorp/hcl/hcl/strconv"
	"github.com/hashicorp/hcl/hcl/token"
)

// HCLMistake returns the first mistake in an HCL text, or nil. It also finds mistakes that the library's parser accepts
// silently: a key without a value at the end of the text or of a block, and a stray word before a block.
func HCLMistake(text []byte) *Mistake {
	c := hclChecker{text: bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))} // as the parser does
	c.scanner = scanner.New(c.text)
	c.scanner.Error = func(_ token.Pos, complaint string) { c.complaint = cmp.Or(c.complaint, complaint) }
	isComplete := func() bool { return c.tok.Type == token.EOF && len(c.open) == 0 }
	for c.next(); c.mistake == nil && !isComplete(); {
		if inList := len(c.open) > 0 && c.text[c.open[len(c.open)-1]] == '['; inList {
			c.readElement()
		} else {
			c.readItem()
		}
	}
	return c.mistake
}

// hclChecker follows the grammar of HCL. It is not recursive, so any depth is safe.
type hclChecker struct {
	text      []byte
	scanner   *scanner.Scanner
	complaint string // the scanner's first error message
	prev, tok token.Token
	open      []int // offsets of the brackets that are open
	mistake   *Mistake
}

// fail records a mistake at a token, unless an earlier mistake is recorded.
func (c *hclChecker) fail(tok token.Token, problem string) {
	if c.mistake == nil {
		c.mistake = mistakeAt(c.text, tok.Pos.Offset, problem)
	}
}

func (c *hclChecker) failUnclosed() {
	if c.mistake == nil {
		c.mistake = unclosed(c.text, c.open[len(c.open)-1])
	}
}

// next reads the next token that is no comment.
func (c *hclChecker) next() {
	c.prev = c.tok
	for c.tok = c.scanner.Scan(); c.tok.Type == token.COMMENT && c.complaint == ""; {
		c.tok = c.scanner.Scan()
	}
	if c.complaint != "" {
		c.fail(c.tok, c.badToken())
	} else if c.tok.Type == token.STRING && strings.Contains(c.tok.Text, `\`) {
		if _, err := strconv.Unquote(c.tok.Text); err != nil {
			c.fail(c.tok, badEscape)
		}
	}
}

// badToken says what is wrong with a token that the scanner has refused.
func (c *hclChecker) badToken() string {
	followsKey := c.prev.Type == token.IDENT || c.prev.Type == token.STRING
	switch text := c.tok.Text; {
	case strings.Contains(c.complaint, "escape"):
		return badEscape
	case c.complaint == "literal not terminated" && strings.Contains(text, "${"):
		return "a string has no closing quote, or a ${ without a }"
	case c.complaint == "literal not terminated":
		return openString
	case c.complaint == "comment not terminated":
		return "a comment that begins with /* has no closing */"
	case c.complaint == "heredoc not terminated":
		return "a heredoc has no closing line with its marker"
	case strings.HasPrefix(text, "<<"):
		return "a heredoc begins with <<, a marker and the end of the line"
	case text == "'" || text == "`":
		return singleQuotes
	case text == ";":
		return semicolon
	case text == ":" && followsKey:
		return "write = after a key, not a colon"
	case c.tok.Type == token.STRING || c.tok.Type == token.HEREDOC:
		return "a string has a character that HCL does not permit"
	}
	return bareValue
}

// gluedMistake returns the mistake if the current token follows a value without a space, as the s in 10s does. Otherwise it
// returns "".
func (c *hclChecker) gluedMistake() string {
	t := c.tok.Type
	followsNumber := c.prev.Type == token.NUMBER || c.prev.Type == token.FLOAT
	continuesWord := t.IsIdentifier() || t == token.SUB || t == token.PERIOD
	switch {
	case c.tok.Pos.Offset != c.prev.Pos.Offset+len(c.prev.Text): // the tokens do not touch
	case c.prev.Type == token.STRING && t != token.STRING && t.IsIdentifier():
		return innerQuote
	case followsNumber && continuesWord:
		return bareValue
	}
	return ""
}

// readItem reads the next item of a block or of the top level: a key with its value, or the end of the block.
func (c *hclChecker) readItem() {
	first := c.tok
	gluedMistake := c.gluedMistake()
	keys, hasWordOnLaterLine := c.readKeys()
	// Several keys before a { are normally a block's name and labels, as in: service "web" {. But the first key may be a stray
	// word, which the library's parser would take for the name of the block. The signs of a stray word are that it touches the
	// previous value, as the s in 10s does, or that the real name follows on a later line.
	firstIsStray := gluedMistake != "" || hasWordOnLaterLine
	hasLabels := keys > 1 && !firstIsStray
	mayBeginBlock := keys == 1 || hasLabels
	switch t := c.tok.Type; {
	case t == token.LBRACE && mayBeginBlock:
		c.readValue()
	case keys == 1 && t == token.ASSIGN:
		c.next()
		if !c.readValue() {
			c.failNoValue(first)
		}
	case gluedMistake != "":
		c.fail(first, gluedMistake)
	case keys > 0:
		c.fail(first, "a key has no = with a value after it, and no block; several values need [ ] around them")
	case t == token.RBRACE && len(c.open) > 0:
		c.readClosingBracket()
	case t == token.RBRACE:
		c.fail(first, "this } has no opening brace {")
	case len(c.open) > 0 && t == token.EOF, len(c.open) > 0 && t == token.RBRACK:
		c.failUnclosed()
	case t == token.RBRACK:
		c.fail(first, "this ] has no opening bracket [")
	case t == token.COMMA:
		c.fail(first, extraComma)
	case t == token.LBRACE && c.inDoubleBrace(first.Pos.Offset):
		c.fail(first, template)
	default:
		c.fail(first, "a key is missing here")
	}
}

// readKeys reads a run of unquoted words and strings, and counts them. hasWordOnLaterLine says whether an unquoted word is on a
// later line than the start of the run.
func (c *hclChecker) readKeys() (count int, hasWordOnLaterLine bool) {
	firstLine := c.tok.Pos.Line
	atKey := func() bool { return c.tok.Type == token.IDENT || c.tok.Type == token.STRING }
	for ; c.mistake == nil && atKey(); count++ {
		if c.tok.Type == token.IDENT && c.tok.Pos.Line > firstLine {
			hasWordOnLaterLine = true
		}
		c.next()
	}
	return count, hasWordOnLaterLine
}

// inDoubleBrace reports whether the { at offset is one half of a {{.
func (c *hclChecker) inDoubleBrace(offset int) bool {
	return bytes.Contains(c.text[max(offset-1, 0):min(offset+2, len(c.text))], []byte("{{"))
}

// failNoValue records the mistake of a key whose = is followed by something that is no value.
func (c *hclChecker) failNoValue(key token.Token) {
	switch t := c.tok.Type; {
	case t == token.ASSIGN:
		c.fail(c.tok, "there is an = too many")
	case c.tok.Pos.Line > c.prev.Pos.Line || t == token.EOF || t == token.RBRACE || t == token.COMMA:
		c.fail(key, missingValue)
		c.mistake.Key = cmp.Or(c.mistake.Key, strings.Trim(key.Text, `"`))
	default:
		c.fail(c.tok, bareValue)
	}
}

// readElement reads the next element of a list, or the end of the list.
func (c *hclChecker) readElement() {
	tok, gluedMistake := c.tok, c.gluedMistake()
	// A comma must precede each element but the first. After an inner list, HCL needs none.
	separated := c.prev.Type == token.LBRACK || c.prev.Type == token.COMMA || c.prev.Type == token.RBRACK
	switch {
	case tok.Type == token.COMMA:
		c.next()
	case tok.Type == token.RBRACK:
		c.readClosingBracket()
	case tok.Type == token.EOF || tok.Type == token.RBRACE:
		c.failUnclosed()
	case separated && c.readValue(): // readValue has read a valid element
	case gluedMistake != "":
		c.fail(tok, gluedMistake)
	case tok.Type == token.ASSIGN:
		c.fail(tok, "a list has no keys: write { } around them")
	case tok.Type != token.IDENT && !separated:
		c.fail(tok, missingComma)
	default:
		c.next()
		if c.tok.Type == token.ASSIGN || c.tok.Type == token.LBRACE { // the word is the next key, so the list lacks its ]
			c.failUnclosed()
		} else {
			c.fail(tok, bareValue)
		}
	}
}

// readValue reads a literal, or the bracket that opens a block or a list. It returns false for other tokens.
func (c *hclChecker) readValue() bool {
	switch t := c.tok.Type; {
	case t == token.LBRACE || t == token.LBRACK:
		c.open = append(c.open, c.tok.Pos.Offset)
		c.next()
	case t.IsLiteral():
		c.next()
		c.skipComma()
	default:
		return false
	}
	return true
}

// readClosingBracket reads the bracket that ends a block or a list.
func (c *hclChecker) readClosingBracket() {
	c.open = c.open[:len(c.open)-1]
	c.next()
	c.skipComma()
}

// skipComma reads the comma that may follow a value.
func (c *hclChecker) skipComma() {
	if c.tok.Type == token.COMMA {
		c.next()
	}
}
