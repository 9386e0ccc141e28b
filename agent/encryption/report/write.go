package report

import (
	"bytes"
	_ "embed"
	"fmt"
	"html/template"
	"regexp"
	"strings"
	"unicode"
)

// Markdown returns the report for people, as Markdown with the tables of GitHub.
func (r *Report) Markdown() ([]byte, error) {
	var b bytes.Buffer
	writeLine := func(l line) {
		if l.Lead != "" {
			l.Lead = "**" + escape(l.Lead) + "**"
		}
		b.WriteString(joinTexts(" ", l.Lead, escape(l.Text)) + "\n")
	}
	writeRow := func(cells []string) {
		for _, cell := range cells {
			b.WriteString("| " + escape(cell) + " ")
		}
		b.WriteString("|\n")
	}
	for i, part := range r.blocks() {
		if i > 0 {
			b.WriteString("\n")
		}
		switch {
		case part.Level > 0:
			b.WriteString(strings.Repeat("#", part.Level) + " " + escape(part.Heading) + "\n")
		case part.Line != nil:
			writeLine(*part.Line)
		case part.Head != nil:
			writeRow(part.Head)
			b.WriteString(strings.Repeat("| --- ", len(part.Head)) + "|\n")
			for _, row := range part.Rows {
				writeRow(row)
			}
		}
		for _, l := range part.List {
			b.WriteString("- ")
			writeLine(l)
		}
	}
	return b.Bytes(), nil
}

// markup matches each text that Markdown might not show as it is.
var markup = regexp.MustCompile(strings.Join([]string{
	"[\\\\`*\\[\\]<>|&#~$@]", // characters that are special anywhere
	`\b_+|_+\b|__+`,          // underscores, except a single one within a word, which is safe and frequent
	`^[-+=]`,                 // the start of a list item, or the underline of a heading
	`://|(?i:www)\.`,         // automatic links
	`^[0-9]+[.)]( |$)`,       // the start of a numbered item
}, "|"))

// escape returns Markdown that shows s as it is, on one line.
func escape(s string) string {
	return markup.ReplaceAllStringFunc(strings.TrimSpace(printable(s)), func(match string) string {
		var b strings.Builder
		for _, c := range match {
			if !unicode.IsLetter(c) && !unicode.IsDigit(c) && c != ' ' {
				b.WriteByte('\\')
			}
			b.WriteRune(c)
		}
		return b.String()
	})
}

// printable replaces unprintable characters with Go escape sequences: line breaks, escapes for the terminal, and characters that change
// the direction of text.
func printable(s string) string {
	var b strings.Builder
	for _, c := range s {
		if unicode.IsPrint(c) {
			b.WriteRune(c)
		} else {
			b.WriteString(strings.Trim(fmt.Sprintf("%+q", c), "'"))
		}
	}
	return b.String()
}

//go:embed report.html
var pageText string

// HTML returns the report for people, as one file that needs no other.
func (r *Report) HTML() ([]byte, error) {
	page, err := template.New("").Funcs(template.FuncMap{"text": printable, "class": cellClass}).Parse(pageText)
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	err = page.Execute(&b, map[string]any{"Title": r.title(), "Blocks": r.blocks()})
	return b.Bytes(), err
}

// cellClass returns the CSS class of a cell of a table.
func cellClass(cell string) string {
	switch {
	case cell == notPassed:
		return "bad"
	case len(cell) >= 16 && strings.Trim(cell, "0123456789abcdef") == "":
		return "fingerprint"
	case strings.HasSuffix(cell, " ago)") || strings.Contains(cell, " (in "):
		return "dated"
	}
	return moods[cell]
}
