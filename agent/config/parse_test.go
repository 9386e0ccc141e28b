package config

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/hcl/hcl/ast"
	"github.com/hashicorp/hcl/hcl/parser"
)

func TestJSONInHCLFile(t *testing.T) {
	c, err := loadText(t, "a.hcl", `
{
	"server": true,
	"retry_interval": null,
	"dns_config": { "service_ttl": { "*": "5s" } },
	"services": { "name": "web", "checks": { "ttl": "1m" } }
}`, "-hcl", ` {"ports": {"http": 18500}}`)
	if err != nil {
		t.Fatal(err)
	}
	if !c.Node.Server || len(c.DNS.ServiceTTL) != 1 || c.Ports.HTTP != 18500 || len(c.Services) != 1 || len(c.Services[0].Checks) != 1 {
		t.Errorf("%+v %+v %+v %+v", c.Node, c.DNS, c.Ports, c.Services)
	}
	if _, err := loadText(t, "a.hcl", "{\n \"server\": yes\n}"); err == nil || !strings.Contains(err.Error(), "a.hcl:2: not valid JSON") {
		t.Errorf("%v, want the line of the mistake", err)
	}
	services, _, err := ServiceFiles([]string{write(t, "web.hcl", `{"service": {"name": "web"}}`)})
	if err != nil || len(services) != 1 {
		t.Errorf("%v %v", services, err)
	}
}

// TestFilesAsPeopleSaveThem loads one small configuration in the forms that editors and web pages
// give it.
func TestFilesAsPeopleSaveThem(t *testing.T) {
	const plain = "{\n  \"server\": true,\n  \"node_meta\": { \"owner\": \"Zoë // #1 /*,}\" }\n}\n"
	wide := func(text string, order ...int) string { // UTF-16
		out := ""
		for _, r := range "\ufeff" + text {
			pair := [2]byte{byte(r), byte(r >> 8)}
			out += string([]byte{pair[order[0]], pair[order[1]]})
		}
		return out
	}
	for name, text := range map[string]string{
		"A.JSON": plain, "bom.json": "\ufeff" + plain, "dos.json": strings.ReplaceAll(plain, "\n", "\r\n"),
		"little.json": wide(plain, 0, 1), "big.json": wide(plain, 1, 0), "wide.hcl": wide(plain, 0, 1),
		"comments.json": "// \"one\n# two\n/* three\n\" */" + strings.ReplaceAll(plain, " }\n}", ", # four: {\"\n } // five\n, }"),
		"comments.hcl":  "# one\n" + plain,
		"plain.hcl":     "# { \"one\n/* {\n*/ server /* {two} */ = true\n/* three */ node_meta /**/ { owner = \"Zoë // #1 /*,}\" }",
	} {
		c, err := loadText(t, name, text)
		if err != nil || !c.Node.Server || c.Node.Meta["owner"] != "Zoë // #1 /*,}" || len(c.Warnings) > 0 {
			t.Errorf("%s: %+v %v", name, c, err)
		}
	}
}

func TestFilesThatCannotBeRead(t *testing.T) {
	for _, tc := range []struct{ name, text, want string }{
		{"a.json", "server = true", "a.json: contains HCL, not JSON: rename the file to end in .hcl, or use -config-format=hcl"},
		{"a.json", "{\n  “server”: true }", "a.json:2: column 3 has the character '“' (U+201C): type \""},
		{"a.json", "{\n  \x93server\x94: true }", "a.json:2: column 3 has the character '“' (U+201C): type \""},
		{"a.json", "{ \"node_meta\": {\"a\": \"ë\"}， \"server\": true }", "a.json:1: column 26 has the character '，' (U+FF0C): type ,"},
		{"a.hcl", "# “a”\nnode_name = „a“", "a.hcl:2: column 13 has the character '„' (U+201E): type \""},
		{"a.hcl", "server\u00a0 = true", "a.hcl:1: column 7 has the character '\\u00a0' (U+00A0): type a space"},
		{"a.hcl", "node_name = \"Zo\xeb\"", "a.hcl: not UTF-8, looks like Windows-1252 (byte 0xEB in line 1): save it as UTF-8"},
		{"a.json", "```json\n{}\n```", "a.json: the file begins with ```: remove the lines of the web page or chat around it"},
	} {
		if _, err := loadText(t, tc.name, tc.text); err == nil || !strings.HasSuffix(err.Error(), "/"+tc.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v\nwant %s", tc.text, err, tc.want)
		}
	}
}

// TestMisreadFile has a file that an agent can read, but not as it was meant.
func TestMisreadFile(t *testing.T) {
	path := write(t, "a.json", "{\"data_dir\": \"/x\",\n\"node_meta\": {\"owner\": \"Zo\xeb\"}}")
	const want = "a.json: not UTF-8, looks like Windows-1252 (byte 0xEB in line 2): save it as UTF-8"
	if c, err := loadArgs(t, testEnv(), "-config-file", path); err != nil || len(c.Faults) != 1 || !strings.Contains(c.Faults[0], want) {
		t.Errorf("an agent that ran with this file must start, and say what is wrong: %+v %v", c, err)
	}
	if _, err := LoadPaths([]string{path}, ""); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("validate: %v", err)
	}
}

func TestMisreadServiceFile(t *testing.T) {
	path := write(t, "a.json", "{\"service\": {\"name\": \"web\", \"meta\": {\"owner\": \"Zo\xeb\"}}}")
	if _, _, err := ServiceFiles([]string{path}); err == nil || !strings.Contains(err.Error(), "not UTF-8") {
		t.Errorf("nobody would see a warning: %v", err)
	}
}

// The commands that read service files have no flag -config-format.
func TestServiceFileWithWrongName(t *testing.T) {
	for _, name := range []string{"web.conf", "web.json"} {
		_, _, err := ServiceFiles([]string{write(t, name, `service { name = "web" }`)})
		if err == nil || !strings.HasSuffix(err.Error(), ".hcl") {
			t.Errorf("%s: %v, want advice that ends with the right name", name, err)
		}
	}
}

func TestEmptyFile(t *testing.T) {
	for _, text := range []string{"", "\ufeff", " \n"} {
		for _, name := range []string{"a.json", "a.hcl"} {
			if c, err := loadText(t, name, text); err != nil || len(c.Warnings) > 0 {
				t.Errorf("%s %q beside other settings: %v", name, text, err)
			}
			if _, err := LoadPaths([]string{write(t, name, text)}, ""); err == nil || !strings.HasSuffix(err.Error(), name+": the file is empty") {
				t.Errorf("%s %q alone: %v", name, text, err)
			}
		}
	}
}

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
