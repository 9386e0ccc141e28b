package config

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"lictor/textfile"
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
	top, err := p.value()
	if err != nil {
		return nil, fmt.Errorf("%s:%d: not valid JSON", file, p.line)
	}
	if top.kind != objectNode {
		return nil, fmt.Errorf("%s:%d: the top of a configuration must be an object, not %s", file, top.place.line, top.kind)
	}
	return top, nil
}

type jsonParser struct {
	file string
	data []byte
	dec  *json.Decoder
	off  int64
	line int
}

// token returns the next token, and sets p.line to the line in which it ends.
func (p *jsonParser) token() (json.Token, error) {
	tok, err := p.dec.Token()
	if off := p.dec.InputOffset(); off > p.off {
		p.line += bytes.Count(p.data[p.off:off], []byte("\n"))
		p.off = off
	}
	return tok, err
}

func (p *jsonParser) value() (*treeNode, error) {
	tok, err := p.token()
	if err != nil {
		return nil, err
	}
	n := &treeNode{place: place{p.file, p.line}}
	switch v := tok.(type) {
	case nil:
	case string:
		n.kind, n.str = stringNode, v
	case bool:
		n.kind, n.boolean = boolNode, v
	case json.Number:
		n.json = true
		if i, err := v.Int64(); err == nil {
			n.kind, n.integer, n.number = intNode, i, float64(i)
			break
		}
		n.kind = floatNode
		if n.number, err = v.Float64(); err != nil {
			n.number = 1e300 // too high for every key, so that problems.check refuses it
		}
	case json.Delim:
		if v == '[' {
			n.kind = listNode
			for p.dec.More() {
				item, err := p.value()
				if err != nil {
					return nil, err
				}
				n.list = append(n.list, item)
			}
		} else {
			n.kind, n.obj = objectNode, map[string]*treeNode{}
			for p.dec.More() {
				key, err := p.token()
				if err != nil {
					return nil, err
				}
				name, ok := key.(string)
				if !ok {
					return nil, io.ErrUnexpectedEOF
				}
				line := p.line
				item, err := p.value()
				if err != nil {
					return nil, err
				}
				item.place.line = line
				n.add(name, item)
			}
		}
		if _, err := p.token(); err != nil {
			return nil, err
		}
	}
	return n, nil
}
