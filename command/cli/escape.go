package cli

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	hashicli "github.com/hashicorp/cli"
)

// This file keeps untrusted text from controlling the terminal.

// Escape escapes everything in s that is not printable. Names and tags come from other machines
// and could otherwise control the terminal.
func Escape(s string) string {
	if strings.IndexFunc(s, unprintable) < 0 && utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i, w := 0, 0; i < len(s); i += w {
		var r rune
		r, w = utf8.DecodeRuneInString(s[i:])
		notUTF8 := r == utf8.RuneError && w == 1
		if notUTF8 || unprintable(r) {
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

// EscapeText is like Escape, but keeps line breaks, and tabs at the start of a line.
func EscapeText(s string) string { return afterIndentation.ReplaceAllStringFunc(s, Escape) }

// EscapeCode is like Escape, but keeps all tabs and line breaks.
func EscapeCode(s string) string {
	return betweenTabs.ReplaceAllStringFunc(strings.ReplaceAll(s, "\r\n", "\n"), Escape)
}

// unprintable reports whether r could control a terminal, or hide or reorder other characters. The letters of all languages
// are printable. So are the zero-width joiner and non-joiner, which words and emoji need.
func unprintable(r rune) bool {
	const nonJoiner, joiner = '\u200c', '\u200d'
	if r < utf8.RuneSelf { // the search in the tables below is slow
		return unicode.IsControl(r)
	}
	return unicode.In(r, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) && r != nonJoiner && r != joiner
}

// EscapingUI escapes terminal control characters in everything that it prints, because any part of a text may be untrusted. It
// keeps line breaks, so commands still call Escape on names.
type EscapingUI struct{ hashicli.Ui }

func (u EscapingUI) Output(s string) { u.Ui.Output(EscapeOutput(s)) }
func (u EscapingUI) Info(s string)   { u.Ui.Info(EscapeOutput(s)) }
func (u EscapingUI) Warn(s string)   { u.Ui.Warn(EscapeOutput(s)) }
func (u EscapingUI) Error(s string)  { u.Ui.Error(EscapeOutput(s)) }

// EscapeOutput is like Escape, but keeps line breaks, tabs and this program's colour codes. It uses the escapes of JSON, because
// the text may be JSON.
func EscapeOutput(s string) string {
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

// colourAt returns the colour code at the start of s, or "".
func colourAt(s string) string {
	for _, code := range [...]string{ColourGood, ColourWarning, ColourBad, ColourOff} {
		if strings.HasPrefix(s, code) {
			return code
		}
	}
	return ""
}
