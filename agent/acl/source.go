package acl

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/hcl/hcl/ast"
	hclparser "github.com/hashicorp/hcl/hcl/parser"
	hclstrconv "github.com/hashicorp/hcl/hcl/strconv"
	"github.com/hashicorp/hcl/hcl/token"
	jsonparser "github.com/hashicorp/hcl/json/parser"

	"lictor/internal/limit"
	"lictor/internal/text/textfile"
	"lictor/rpc/wire/parselimit"
)

// This file reads the text of a policy, in HCL or JSON, into entries that know their positions for error messages. parse.go
// turns the entries into rules.

// maxSize limits the text of a new policy. A policy of Consul may have 700 KB.
const maxSize = 1 << 20

// entry is a key with its value in the text of a policy. HCL and JSON give the same entries:
// node "a" {} is the same as node { a {} }, and a list of blocks is the same as one block.
type entry struct {
	key string
	pos token.Pos // of the key
	value
}

// value is a block, a string, or something else, such as a number. Valid rules have only blocks and strings.
type value struct {
	kind  kind
	text  string  // of a string
	block []entry // of a block
	pos   token.Pos
}

type kind uint8

const (
	otherKind kind = iota
	stringKind
	blockKind
)

// readNew reads the text of a new policy. The entries have positions, also in JSON.
func readNew(text string) ([]entry, error) {
	if len(text) > maxSize {
		return nil, limit.PolicySize.Errorf("the text has %d bytes, and at most %d are permitted", len(text), maxSize)
	}
	if textfile.IsJSON([]byte(text)) {
		return readJSON(text)
	}
	if m := textfile.HCLMistake([]byte(text)); m != nil {
		return nil, toPosError(m)
	}
	return readHCL(text, hclparser.Parse)
}

// toPosError converts m to the error type of the HCL parser.
func toPosError(m *textfile.Mistake) error {
	return &hclparser.PosError{Pos: token.Pos{Line: m.Line, Column: m.Column}, Err: errors.New(m.What)}
}

// readStored reads the text of a policy that Lictor or Consul has accepted. If JSON is not strictly valid, it falls back to
// the JSON parser of the HCL library. Consul uses that parser, which also accepts a comma after the last value, and missing
// closing brackets.
func readStored(text string) ([]entry, error) {
	if !textfile.IsJSON([]byte(text)) {
		return readHCL(text, hclparser.Parse)
	}
	if entries, err := readJSON(text); err == nil {
		return entries, nil
	}
	return readHCL(text, jsonparser.Parse)
}

func readHCL(text string, parse func([]byte) (*ast.File, error)) ([]entry, error) {
	if strings.Contains(text, "\x00") { // the scanners treat it as the end of the text
		return nil, errors.New("the text has a character with the code 0")
	}
	file, err := parse([]byte(text))
	if err != nil {
		return nil, err
	}
	list, ok := file.Node.(*ast.ObjectList)
	if !ok {
		return nil, errors.New("the text must consist of rules")
	}
	return convertList(list)
}

// readSafely calls a read function, unless the text is nested too deeply. The HCL library panics for some invalid texts.
func readSafely(read func(string) ([]entry, error), text string) (entries []entry, err error) {
	defer func() {
		if recover() != nil {
			entries, err = nil, errors.New("the text is neither HCL nor JSON")
		}
	}()
	checkDepth := parselimit.HCL
	if textfile.IsJSON([]byte(text)) {
		checkDepth = parselimit.JSON[string]
	}
	if err := checkDepth(text); err != nil {
		return nil, err
	}
	return read(text)
}

func convertList(list *ast.ObjectList) ([]entry, error) {
	if list == nil {
		return nil, nil
	}
	var entries []entry
	for _, item := range list.Items {
		if len(item.Keys) == 0 {
			return nil, errors.New("a value has no key")
		}
		v, err := convertValue(item.Val)
		if err != nil {
			return nil, err
		}
		// An item with labels, such as node "a" {}, becomes nested blocks. Wrap the value from the last label outwards.
		for i := len(item.Keys) - 1; i >= 0; i-- {
			tok := item.Keys[i].Token
			key, err := tokenText(tok)
			if err != nil {
				return nil, err
			}
			e := entry{key: key, pos: tok.Pos, value: v}
			if i == 0 {
				entries = append(entries, e)
			}
			v = value{kind: blockKind, block: []entry{e}, pos: tok.Pos}
		}
	}
	return entries, nil
}

func convertValue(node ast.Node) (value, error) {
	switch node := node.(type) {
	case *ast.ObjectType:
		block, err := convertList(node.List)
		return value{kind: blockKind, block: block, pos: node.Lbrace}, err
	case *ast.ListType:
		list := value{kind: blockKind, pos: node.Lbrack}
		for _, item := range node.List {
			v, err := convertValue(item)
			if err != nil {
				return value{}, err
			}
			list.join(v)
		}
		return list, nil
	case *ast.LiteralType:
		v := value{pos: node.Token.Pos}
		if node.Token.Type != token.STRING {
			return v, nil
		}
		var err error
		v.kind = stringKind
		v.text, err = tokenText(node.Token)
		return v, err
	}
	return value{}, nil // the JSON parser has no value for a key at the end of the text
}

// join adds an item of a list to v. If any item is not a block, the list is not a block either.
func (v *value) join(item value) {
	if item.kind != blockKind {
		v.kind = otherKind
	}
	v.block = append(v.block, item.block...)
}

// tokenText returns the text of a string or an identifier.
func tokenText(tok token.Token) (text string, err error) {
	switch {
	case tok.Type == token.IDENT || tok.Text == "": // null in JSON is an empty string
		return tok.Text, nil
	case tok.JSON:
		err = json.Unmarshal([]byte(tok.Text), &text)
	default:
		text, err = hclstrconv.Unquote(tok.Text)
	}
	if err != nil {
		return "", &hclparser.PosError{Pos: tok.Pos, Err: fmt.Errorf("%s is not a valid string", quoteShort(tok.Text))}
	}
	return text, nil
}

// jsonReader reads JSON with positions, which the HCL library does not give.
type jsonReader struct {
	text  string
	dec   *json.Decoder
	lines lineCounter
}

func readJSON(text string) ([]entry, error) {
	if m := textfile.JSONMistake([]byte(text)); m != nil {
		return nil, toPosError(m)
	}
	r := &jsonReader{text: text, dec: json.NewDecoder(strings.NewReader(text))}
	r.dec.UseNumber()
	v, err := r.value()
	return v.block, err
}

// nextPos returns the position of the next token.
func (r *jsonReader) nextPos() token.Pos {
	i := int(r.dec.InputOffset())
	for i < len(r.text) && strings.IndexByte(" \t\r\n,:", r.text[i]) >= 0 {
		i++
	}
	return r.lines.position(r.text, i)
}

func (r *jsonReader) value() (value, error) {
	v := value{pos: r.nextPos()}
	tok, err := r.dec.Token()
	if err != nil {
		return v, err
	}
	switch tok := tok.(type) {
	case string:
		v.kind, v.text = stringKind, tok
	case nil: // the same as an empty string
		v.kind = stringKind
	case json.Delim:
		v.kind = blockKind
		for r.dec.More() {
			if err := r.item(&v, tok == '{'); err != nil {
				return v, err
			}
		}
		_, err = r.dec.Token()
	}
	return v, err
}

// item reads one value of a list, or a key with its value, and adds it to v.
func (r *jsonReader) item(v *value, hasKey bool) error {
	e := entry{pos: r.nextPos()}
	if hasKey {
		tok, err := r.dec.Token()
		if err != nil {
			return err
		}
		e.key, _ = tok.(string) // the decoder makes sure that a key is a string
	}
	item, err := r.value()
	if err != nil {
		return err
	}
	if !hasKey {
		v.join(item)
		return nil
	}
	e.value = item
	v.block = append(v.block, e)
	return nil
}

// lineCounter converts offsets to lines and columns. It reads the text only once, so offsets must not decrease between calls.
type lineCounter struct{ offset, line, column int } // line and column begin with 0

func (c *lineCounter) position(text string, offset int) token.Pos {
	for ; c.offset < offset; c.offset++ {
		switch {
		case text[c.offset] == '\n':
			c.line++
			c.column = 0
		case utf8.RuneStart(text[c.offset]):
			c.column++
		}
	}
	return token.Pos{Offset: offset, Line: c.line + 1, Column: c.column + 1}
}

// quoteShort quotes and truncates a text for an error. The text is untrusted and may be long.
func quoteShort(text string) string {
	const maxLength = 64
	if len(text) > maxLength {
		return strconv.Quote(text[:maxLength]) + "..."
	}
	return strconv.Quote(text)
}
