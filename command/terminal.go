package command

import (
	"os"
	"slices"

	"golang.org/x/term"

	"lictor/plural"
)

const clearScreen = "\x1b[H\x1b[2J"

// terminal says what the output may contain: colours, and escapes that clear the screen.
type terminal struct {
	colour, redraw bool
	width          int // in letters; 0 if the output is no terminal, and nothing may be cut
}

// terminal returns what standard output supports; nothing if it is not a terminal. NO_COLOR
// turns colours off (https://no-color.org).
func (e *environment) terminal() terminal {
	f, ok := e.stdout.(*os.File)
	if !ok {
		return terminal{}
	}
	st, err := f.Stat()
	if err != nil || st.Mode()&os.ModeCharDevice == 0 || e.getenv("TERM") == "dumb" {
		return terminal{}
	}
	width, _, _ := term.GetSize(int(f.Fd()))
	return terminal{redraw: true, colour: e.getenv("NO_COLOR") == "", width: max(width, 0)}
}

// maxNames is how many entries of a list a terminal shows.
const maxNames = 20

// first returns the entries of a list that are shown. If some are missing, the last one says how many.
func (t terminal) first(list []string) []string {
	if t.width == 0 || len(list) <= maxNames {
		return list
	}
	return append(slices.Clip(list[:maxNames]), plural.Count(len(list)-maxNames, "other"))
}

// someOf returns the first names of a list, as "a, b and c".
func (t terminal) someOf(names []string) string { return clean(enumerate(t.first(names))) }
