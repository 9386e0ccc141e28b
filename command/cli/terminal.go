package cli

import (
	"os"
	"slices"

	"golang.org/x/term"

	"lictor/internal/text/plural"
)

// ClearScreen is the escape code that clears a terminal, and moves the cursor to the top.
const ClearScreen = "\x1b[H\x1b[2J"

// Terminal says what the output may contain: colours, and escapes that clear the screen.
type Terminal struct {
	Colour, Redraw bool
	Width          int // in characters; 0 if the output is not a terminal, and nothing may be cut
}

// maxNames is how many entries of a list a terminal shows.
const maxNames = 20

// First returns the entries of a list that the terminal shows. If it omits entries, it appends one that says how many.
func (t Terminal) First(list []string) []string {
	if t.Width == 0 || len(list) <= maxNames {
		return list
	}
	return append(slices.Clip(list[:maxNames]), plural.Count(len(list)-maxNames, "other"))
}

// SomeOf returns the first names of a list, as "a, b and c".
func (t Terminal) SomeOf(names []string) string { return Escape(plural.List(t.First(names))) }

// Terminal escape codes: the colours for a good, a warning and a bad state, and the reset.
const (
	ColourGood    = "\x1b[32m"
	ColourWarning = "\x1b[33m"
	ColourBad     = "\x1b[31m"
	ColourOff     = "\x1b[0m"
)

// Terminal returns what standard output supports; nothing if it is not a terminal. NO_COLOR
// turns colours off (https://no-color.org).
func (e *Environment) Terminal() Terminal {
	f, ok := Unchecked(e.Stdout).(*os.File)
	if !ok {
		return Terminal{}
	}
	st, err := f.Stat()
	if err != nil || st.Mode()&os.ModeCharDevice == 0 || e.Getenv("TERM") == "dumb" {
		return Terminal{}
	}
	width, _, _ := term.GetSize(int(f.Fd()))
	return Terminal{Redraw: true, Colour: e.Getenv("NO_COLOR") == "", Width: max(width, 0)}
}
