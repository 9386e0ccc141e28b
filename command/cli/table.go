package cli

import (
	"strings"
	"unicode/utf8"
)

// Table formats rows in columns, with two spaces between them. It escapes control
// characters in cells; see Escape.
func Table(rows [][]string) string { return columns(rows, 2) }

// WideTable is like Table, but with six spaces between columns. Consul's commands print
// figures this way.
func WideTable(rows [][]string) string { return columns(rows, 6) }

func columns(rows [][]string, gap int) string {
	var width []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(width) {
				width = append(width, 0)
			}
			width[i] = max(width[i], utf8.RuneCountInString(Escape(cell)))
		}
	}
	var b strings.Builder
	for n, row := range rows {
		if n > 0 {
			b.WriteByte('\n')
		}
		for i, cell := range row {
			cell = Escape(cell)
			b.WriteString(cell)
			if i < len(row)-1 {
				b.WriteString(strings.Repeat(" ", width[i]-utf8.RuneCountInString(cell)+gap))
			}
		}
	}
	return b.String()
}
