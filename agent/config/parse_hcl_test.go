package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/hcl/ast"
	"github.com/hashicorp/hcl/hcl/parser"
)

// fromLibrary converts the tree of the library's parser, which Consul uses.
func fromLibrary(node ast.Node) *treeNode {
	switch node := node.(type) {
	case *ast.ObjectType:
		return fromLibrary(node.List)
	case *ast.ObjectList:
		n := newObject(place{})
		for _, item := range node.Items {
			value := fromLibrary(item.Val)
			for _, label := range slices.Backward(item.Keys[1:]) {
				outer := newObject(place{})
				outer.set(label.Token.Value().(string), value)
				value = outer
			}
			n.set(item.Keys[0].Token.Value().(string), value)
		}
		return n
	case *ast.ListType:
		n := newList(place{})
		for _, item := range node.List {
			n.appendItems(fromLibrary(item))
		}
		return n
	}
	n, _ := hclLiteral(node.(*ast.LiteralType).Token, place{})
	return n
}

// The test tries all short sequences of tokens, alone and inside of blocks and lists.
func TestHCLIsReadAsTheLibraryReadsIt(t *testing.T) {
	t.Parallel()
	tokens := []string{"a", `"b"`, "1", "=", ",", "{", "}", "[", "]"}
	length := 5
	if testing.Short() {
		length = 4
	}
	compare := func(text string) {
		got, err := parseHCL("a.hcl", []byte(text))
		file, libraryErr := parser.Parse([]byte(text))
		if (err == nil) != (libraryErr == nil) || err == nil && !got.equal(fromLibrary(file.Node)) {
			t.Fatalf("%q: %v; the library: %v", text, err, libraryErr)
		}
	}
	var extend func(sequence []string)
	extend = func(sequence []string) {
		text := strings.Join(sequence, " ")
		for _, around := range [][2]string{{"", ""}, {"x { ", " }"}, {"x { y = ", " } z = 1"}, {"x = [ {", "} ]"}} {
			compare(around[0] + text + around[1])
		}
		for i := 0; len(sequence) < length && i < len(tokens); i++ {
			extend(append(sequence, tokens[i]))
		}
	}
	extend(nil)
	for _, text := range []string{
		"a /* c */ = // d\r\n [ # e\n true, 1.5, -0x1f, <<E\r\nline\r\nE\r\n ]", "a = <<-E\n  line\n  E\n", `a = "${b("c")}\n"`,
		"a = 'b'", "a = 1 /* open", "a = \"open", "a = 1\x00 b = 2", "true = 1", "a.b-c = 1", "a = b", "a = +1",
	} {
		compare(text)
	}
}
