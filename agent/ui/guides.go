package ui

import (
	"bytes"
	"cmp"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"strings"
	"unicode"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/parser"
	"github.com/yuin/goldmark/text"

	"lictor/docs"
)

// This file shows the manual that is built into the program. Linking to the installed files would not work: a browser does
// not follow a link from a web page to a local file, and often runs on another machine.

type guidesPage struct {
	Title      string
	Text       template.HTML
	IsContents bool
}

// Subject returns the title for the browser's tab.
func (p *guidesPage) Subject() string { return p.Title }

// Guide returns the URL of the guide for this page, or "" if there is none.
func (s pageData) Guide() string {
	if s.Page.guide == "" {
		return ""
	}
	return s.Link("docs", "guides/"+s.Page.guide)
}

// guides returns the table of contents if file is "", and otherwise the document as HTML. Files that are not Markdown, such as images,
// are sent as they are.
func (u *UI) guides(v *visit, file string) (any, error) {
	file = cmp.Or(file, docs.Contents)
	if to, ok := docs.Moved[file]; ok {
		return redirect(u.pageURL("docs", to, v.dc)), nil
	}
	source, err := docs.Files.ReadFile(file)
	if err != nil {
		return nil, failure{http.StatusNotFound, "There is no such guide."}
	}
	if ext := path.Ext(file); ext != ".md" {
		return download{contentType: contentTypes[ext], data: source}, nil
	}
	// goldmark leaves out HTML that is in the source, so its output is safe as template.HTML.
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table), goldmark.WithParserOptions(parser.WithAutoHeadingID()))
	tree := markdown.Parser().Parse(text.NewReader(source), parser.WithContext(parser.NewContext(parser.WithIDs(headingIDs{}))))
	v.resolveLinks(tree, path.Dir(file))
	var b bytes.Buffer
	err = markdown.Renderer().Render(&b, source, tree)
	return &guidesPage{Title: titleOf(source), Text: template.HTML(b.String()), IsContents: file == docs.Contents}, err
}

// headingIDs is the set of the IDs in one document. It gives each heading the ID that GitHub gives it, because the links of the manual
// must work there, too. goldmark's own IDs differ: they have a hyphen for an underscore, and only ASCII letters.
type headingIDs map[string]bool

// Generate returns a new ID for a heading.
func (ids headingIDs) Generate(heading []byte, _ ast.NodeKind) []byte {
	name := strings.Map(func(r rune) rune {
		switch {
		case r == ' ':
			return '-'
		case r == '-' || r == '_' || unicode.In(r, unicode.Letter, unicode.Mark, unicode.Digit):
			return unicode.ToLower(r)
		}
		return -1
	}, string(heading))
	id := name
	for n := 1; ids[id]; n++ {
		id = fmt.Sprintf("%s-%d", name, n)
	}
	ids[id] = true
	return []byte(id)
}

// Put marks an ID as used.
func (ids headingIDs) Put(id []byte) { ids[string(id)] = true }

// resolveLinks rewrites each link between documents to the URL of the target's page. A link to a file that is not built
// into the program becomes emphasized text.
func (v *visit) resolveLinks(parent ast.Node, folder string) {
	for n := parent.FirstChild(); n != nil; n = n.NextSibling() {
		v.resolveLinks(n, folder)
		link, ok := n.(*ast.Link)
		if !ok {
			continue
		}
		target, err := url.Parse(string(link.Destination))
		if err != nil || target.IsAbs() || target.Path == "" {
			continue
		}
		file := path.Join(folder, target.Path)
		if _, err := fs.Stat(docs.Files, file); err == nil {
			link.Destination = []byte(strings.TrimSuffix(v.u.pageURL("docs", file, v.dc)+"#"+target.Fragment, "#"))
			continue
		}
		words := ast.NewEmphasis(1)
		for link.HasChildren() {
			words.AppendChild(words, link.FirstChild())
		}
		parent.ReplaceChild(parent, link, words)
		n = words
	}
}

// titleOf returns the heading in the first line of a text.
func titleOf(source []byte) string {
	line, _, _ := bytes.Cut(source, []byte("\n"))
	return strings.ReplaceAll(strings.TrimPrefix(string(line), "# "), "`", "")
}
