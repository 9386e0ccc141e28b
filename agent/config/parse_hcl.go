package config

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/hashicorp/hcl/hcl/ast"
	"github.com/hashicorp/hcl/hcl/parser"
	"github.com/hashicorp/hcl/hcl/token"

	"lictor/rpc/wire/parselimit"
)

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
	tree, err := parser.Parse(data)
	if err != nil {
		return nil, fmt.Errorf("%s: not valid HCL: syntax error", file)
	}
	c := &hclConverter{file: file}
	const firstLine = 1
	n = c.object(tree.Node.(*ast.ObjectList), firstLine)
	if c.err != nil {
		return nil, c.err
	}
	return n, nil
}

type hclConverter struct {
	file string
	err  error // about the first value that cannot be converted
}

func (c *hclConverter) object(list *ast.ObjectList, line int) *treeNode {
	n := newObject(place{c.file, line})
	for _, item := range list.Items {
		line := item.Keys[0].Pos().Line
		if len(item.Keys) > parselimit.MaxDepth { // each label is a level
			c.err = cmp.Or(c.err, fmt.Errorf("%s: a block has more than %d labels", place{c.file, line}, parselimit.MaxDepth-1))
			break
		}
		value := c.value(item.Val, line)
		// HCL reads service "web" {} as service { web {} }.
		for _, label := range slices.Backward(item.Keys[1:]) {
			outer := newObject(place{c.file, label.Pos().Line})
			outer.add(label.Token.Value().(string), value)
			outer.hasLabel = true
			value = outer
		}
		value.place.line = line
		n.add(item.Keys[0].Token.Value().(string), value)
	}
	return n
}

func (c *hclConverter) value(v ast.Node, line int) *treeNode {
	at := place{c.file, line}
	switch v := v.(type) {
	case *ast.ObjectType:
		return c.object(v.List, line)
	case *ast.ListType:
		n := newList(at)
		for _, item := range v.List {
			n.list = append(n.list, c.value(item, item.Pos().Line))
		}
		return n
	case *ast.LiteralType:
		n, err := hclLiteral(v.Token, at)
		if err != nil {
			c.err = cmp.Or(c.err, fmt.Errorf("%s: not valid HCL: number out of range", at))
		}
		return n
	}
	c.err = cmp.Or(c.err, fmt.Errorf("%s: not valid HCL: unexpected value", at))
	return &treeNode{}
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
		return &treeNode{kind: floatNode, place: at, number: f}, err
	}
	return newString(t.Value().(string), at), nil
}
