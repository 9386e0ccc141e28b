package command

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/hashicorp/cli"
)

// table formats rows in columns, with two spaces between them. It escapes control
// characters in cells; see clean.
func table(rows [][]string) string { return columns(rows, 2) }

// wideTable is like table, but with six spaces between columns. Consul's commands print
// figures this way.
func wideTable(rows [][]string) string { return columns(rows, 6) }

func columns(rows [][]string, gap int) string {
	var width []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(width) {
				width = append(width, 0)
			}
			width[i] = max(width[i], utf8.RuneCountInString(clean(cell)))
		}
	}
	var b strings.Builder
	for n, row := range rows {
		if n > 0 {
			b.WriteByte('\n')
		}
		for i, cell := range row {
			cell = clean(cell)
			b.WriteString(cell)
			if i < len(row)-1 {
				b.WriteString(strings.Repeat(" ", width[i]-utf8.RuneCountInString(cell)+gap))
			}
		}
	}
	return b.String()
}

// clean escapes everything in s that is not printable. Names and tags come from other machines
// and could otherwise control the terminal.
func clean(s string) string {
	if strings.IndexFunc(s, unprintable) < 0 && utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i, w := 0, 0; i < len(s); i += w {
		var r rune
		if r, w = utf8.DecodeRuneInString(s[i:]); r == utf8.RuneError && w == 1 || unprintable(r) {
			q := strconv.QuoteToASCII(s[i : i+w])
			b.WriteString(q[1 : len(q)-1])
			continue
		}
		b.WriteRune(r)
	}
	return b.String()
}

var (
	afterIndentation = regexp.MustCompile(`[^\t\n].*`)
	betweenTabs      = regexp.MustCompile(`[^\t\n]+`)
)

// cleanText is like clean, but keeps line breaks, and tabs at the start of a line.
func cleanText(s string) string { return afterIndentation.ReplaceAllStringFunc(s, clean) }

// cleanCode is like clean, but keeps all tabs and line breaks.
func cleanCode(s string) string {
	return betweenTabs.ReplaceAllStringFunc(strings.ReplaceAll(s, "\r\n", "\n"), clean)
}

// unprintable reports whether a terminal could take r for a command, or whether it hides or reorders other letters. The
// letters of all languages are printable, also with the two signs that join or separate them within a word or an emoji.
func unprintable(r rune) bool {
	const nonJoiner, joiner = '\u200c', '\u200d'
	return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) && r != nonJoiner && r != joiner
}

// calmUI prints texts that cannot control the terminal, whoever has written a part of them. Commands also clean names
// that could contain line breaks.
type calmUI struct{ cli.Ui }

func (u calmUI) Output(s string) { u.Ui.Output(calmText(s)) }
func (u calmUI) Info(s string)   { u.Ui.Info(calmText(s)) }
func (u calmUI) Warn(s string)   { u.Ui.Warn(calmText(s)) }
func (u calmUI) Error(s string)  { u.Ui.Error(calmText(s)) }

// calmText is like clean, but keeps line breaks, tabs and the colours of this program. The text may be JSON, so it
// escapes as JSON does.
func calmText(s string) string {
	var b strings.Builder
	for i, w := 0, 0; i < len(s); i += w {
		var r rune
		r, w = utf8.DecodeRuneInString(s[i:])
		switch {
		case r == '\x1b' && colourAt(s[i:]) != "":
			w = len(colourAt(s[i:]))
			b.WriteString(s[i : i+w])
		case r == '\n' || r == '\t' || !unprintable(r):
			b.WriteRune(r) // U+FFFD for a byte that is not UTF-8
		default:
			for _, unit := range utf16.AppendRune(nil, r) {
				fmt.Fprintf(&b, "\\u%04x", unit)
			}
		}
	}
	return b.String()
}

// colourAt returns the code of a colour with which s begins, or "".
func colourAt(s string) string {
	for _, code := range [...]string{good, fair, bad, off} {
		if strings.HasPrefix(s, code) {
			return code
		}
	}
	return ""
}

func upperFirst(s string) string {
	if s == "" {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}

func indent(text, by string) string {
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		if l != "" {
			lines[i] = by + l
		}
	}
	return strings.Join(lines, "\n")
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
