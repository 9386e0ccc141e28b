package config

import (
	"bytes"
	"encoding/json"
	"fmt"

	"lictor/internal/text/textfile"
)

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
