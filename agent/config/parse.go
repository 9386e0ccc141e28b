package config

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/hashicorp/hcl/hcl/scanner"
	"github.com/hashicorp/hcl/hcl/token"

	"lictor/internal/text/textfile"
	"lictor/rpc/wire/parselimit"
)

// parse parses one source. format is "json" or "hcl". HCL includes JSON: many files that are
// called .hcl contain it. The result is nil if the source is empty.
func (p *problems) parse(name, format string, data []byte) (top *treeNode, err error) {
	err = textfile.Parse(name, data, func(text []byte) (err error) {
		top, err = p.parseText(name, format, text)
		return err
	})
	switch {
	case errors.Is(err, textfile.ErrEmpty):
		return nil, nil
	case top == nil:
		return nil, err
	case err != nil: // the text could be parsed, but it is not valid UTF-8
		p.faultf("reads such characters as "+string(utf8.RuneError), "%w", err)
	}
	p.resolveRepeated(schema(), top, "", format == "hcl")
	return top, nil
}

// parseText parses a text as HCL or as JSON. For HCL, it prefers the message of textfile.HCLMistake to that of the parser,
// which says only "syntax error". If a file should be JSON and is valid HCL, the error says so.
func (p *problems) parseText(name, format string, text []byte) (*treeNode, error) {
	isJSON := textfile.IsJSON(text)
	if format == "hcl" && !isJSON {
		top, err := parseHCL(name, text)
		switch m := textfile.HCLMistake(text); {
		case m == nil:
		// A key has no value, and the parser has accepted that. Consul starts with such a file, so this is only a fault,
		// unless the key is a security setting.
		case err == nil && m.LacksValue() && !isProtectingName(m.Key):
			p.faultf(runsWithout, "%w", m.In(name, "HCL"))
		default:
			return nil, m.In(name, "HCL")
		}
		return top, err
	}
	top, err := parseJSON(name, text)
	if isFile := name != LocalConfigVariable; err != nil && !isJSON && isFile {
		if _, hclErr := parseHCL(name, text); hclErr == nil {
			return nil, fmt.Errorf("%s: contains HCL, not JSON: rename the file to end in .hcl%s",
				name, p.flagAdvice(", or use -config-format=hcl"))
		}
	}
	return top, err
}

// parseJSON parses a JSON document, which must be an object. Errors contain the line and
// what is wrong, but no text from the file, because that may be secret.
func parseJSON(file string, data []byte) (*treeNode, error) {
	if m := textfile.JSONMistake(data); m != nil {
		return nil, m.In(file, "JSON")
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	p := &jsonParser{file: file, data: data, dec: dec, line: 1}
	top := p.value()
	if top.kind != objectNode {
		return nil, fmt.Errorf("%s:%d: the top level of a configuration must be an object, not %s", file, top.place.line, top.kind)
	}
	return top, nil
}

// jsonParser reads a text that is known to be valid JSON.
type jsonParser struct {
	file   string
	data   []byte
	dec    *json.Decoder
	offset int64 // where in data the last token ends
	line   int
}

// token returns the next token, and sets p.line to the line in which it ends.
func (p *jsonParser) token() json.Token {
	tok, _ := p.dec.Token()
	offset := p.dec.InputOffset()
	p.line += bytes.Count(p.data[p.offset:offset], []byte("\n"))
	p.offset = offset
	return tok
}

func (p *jsonParser) value() *treeNode {
	tok := p.token()
	at := place{p.file, p.line}
	switch v := tok.(type) {
	case string:
		return newString(v, at)
	case bool:
		return &treeNode{kind: boolNode, place: at, boolean: v}
	case json.Number:
		if i, err := v.Int64(); err == nil {
			return newInt(i, at)
		}
		f, err := v.Float64()
		if err != nil {
			f = 1e300 // too high for every key, so that problems.check refuses it
		}
		n := newFloat(f, at)
		n.fromJSON = true
		return n
	case json.Delim:
		defer p.token() // the closing bracket
		if v == '[' {
			n := newList(at)
			for p.dec.More() {
				n.appendItems(p.value())
			}
			return n
		}
		n := newObject(at)
		for p.dec.More() {
			key := p.value()
			item := p.value()
			item.place = key.place
			n.add(key.str, item)
		}
		return n
	}
	return &treeNode{kind: nullNode, place: at}
}

// parseHCL parses an HCL document (version 1). Errors contain no text of the
// library, because that may quote a secret from the file.
func parseHCL(file string, data []byte) (n *treeNode, err error) {
	if err := parselimit.HCL(string(data)); err != nil { // the parser is recursive, and could run out of stack
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	defer func() { // the library panics for some invalid literals
		if recover() != nil {
			n, err = nil, fmt.Errorf("%s: not valid HCL: a value cannot be read", file)
		}
	}()
	p := &hclParser{file: file, scanner: scanner.New(bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n")))}
	p.scanner.Error = func(token.Pos, string) { p.hasBadToken = true }
	p.next()
	const firstLine = 1
	n = newObject(place{file, firstLine})
	if !p.readItems(n) || p.tok.Type != token.EOF || p.hasBadToken {
		return nil, fmt.Errorf("%s: not valid HCL: syntax error", file)
	}
	if p.err != nil {
		return nil, p.err
	}
	return n, nil
}

// hclParser builds the tree from the tokens of the library's scanner. It accepts the same texts as the library's parser, whose own
// tree would take twice the memory of ours. After a syntax error its methods return false or nil, and tok is the wrong token.
type hclParser struct {
	file        string
	scanner     *scanner.Scanner
	tok         token.Token // the next token that is no comment
	hasBadToken bool
	err         error // about the first value that cannot be converted
}

func (p *hclParser) next() {
	for p.tok = p.scanner.Scan(); p.tok.Type == token.COMMENT; {
		p.tok = p.scanner.Scan()
	}
}

// skip reads the next token if it has this type.
func (p *hclParser) skip(t token.Type) bool {
	if p.tok.Type != t {
		return false
	}
	p.next()
	return true
}

func (p *hclParser) here() place { return place{p.file, p.tok.Pos.Line} }

// readItems adds keys with their values to object, up to a closing brace or the end of the text.
func (p *hclParser) readItems(object *treeNode) bool {
	var keys []token.Token
	for p.tok.Type != token.RBRACE && p.tok.Type != token.EOF {
		at := p.here()
		for keys = keys[:0]; p.tok.Type == token.IDENT || p.tok.Type == token.STRING; p.next() {
			if len(keys) == parselimit.MaxDepth { // each label is a level
				p.err = cmp.Or(p.err, fmt.Errorf("%s: a block has more than %d labels", at, parselimit.MaxDepth-1))
			}
			if len(keys) <= parselimit.MaxDepth {
				keys = append(keys, p.tok)
			}
		}
		beginsBlock := len(keys) > 0 && p.tok.Type == token.LBRACE
		isAssigned := len(keys) == 1 && p.skip(token.ASSIGN)
		if !beginsBlock && !isAssigned {
			p.hasBadToken = p.hasBadToken || p.tok.Type == token.RBRACE // readBlock must not forgive this
			return false
		}
		if p.tok.Type == token.EOF { // the library drops a last key that lacks its value
			break
		}
		value := p.readValue(at)
		if value == nil {
			return false
		}
		// HCL reads service "web" {} as service { web {} }.
		for _, label := range slices.Backward(keys[1:]) {
			outer := newObject(place{p.file, label.Pos.Line})
			outer.add(label.Value().(string), value)
			outer.edit().hasLabel = true
			value = outer
		}
		value.place = at
		object.add(keys[0].Value().(string), value)
		p.skip(token.COMMA)
	}
	return true
}

func (p *hclParser) readValue(at place) *treeNode {
	switch p.tok.Type {
	case token.LBRACE:
		return p.readBlock(at)
	case token.LBRACK:
		return p.readList(at)
	case token.BOOL, token.NUMBER, token.FLOAT, token.STRING, token.HEREDOC:
		n, err := hclLiteral(p.tok, at)
		if err != nil && p.err == nil {
			p.err = fmt.Errorf("%s: not valid HCL: number out of range", at)
		}
		p.next()
		return n
	}
	return nil
}

func (p *hclParser) readBlock(at place) *treeNode {
	p.next()
	n := newObject(at)
	// The library drops a value that a closing brace cuts off. The block then needs a second brace.
	if !p.readItems(n) && !p.skip(token.RBRACE) {
		return nil
	}
	if !p.skip(token.RBRACE) {
		return nil
	}
	return n
}

func (p *hclParser) readList(at place) *treeNode {
	p.next()
	n := newList(at)
	for !p.skip(token.RBRACK) {
		if p.skip(token.COMMA) {
			continue
		}
		item := p.readValue(p.here())
		if item == nil {
			return nil
		}
		n.appendItems(item)
		needsComma := item.kind != listNode
		if needsComma && p.tok.Type != token.COMMA && p.tok.Type != token.RBRACK {
			return nil
		}
	}
	return n
}

func hclLiteral(t token.Token, at place) (*treeNode, error) {
	switch t.Type {
	case token.BOOL:
		return &treeNode{kind: boolNode, place: at, boolean: t.Text == "true"}, nil
	case token.NUMBER:
		i, err := strconv.ParseInt(t.Text, 0, 64)
		return newInt(i, at), err
	case token.FLOAT:
		f, err := strconv.ParseFloat(t.Text, 64)
		return newFloat(f, at), err
	}
	return newString(t.Value().(string), at), nil
}
