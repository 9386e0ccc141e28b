package handler

import (
	"bufio"
	"io"
)

// indenter indents the JSON that is written to it, as json.Indent does. It needs no memory for the whole text.
type indenter struct {
	out               *bufio.Writer
	depth             int
	inString, escaped bool
	justOpened        bool // the last byte began an object or a list, which stays on its line if it is empty
}

func newIndenter(w io.Writer) *indenter { return &indenter{out: bufio.NewWriter(w)} }

// indentedSize returns the size of the JSON that write produces, once it is indented.
func indentedSize(write func(io.Writer) error) int {
	var size byteCounter
	in := newIndenter(&size)
	_ = write(in) // a byteCounter never fails
	in.finish()
	return int(size)
}

type byteCounter int

func (n *byteCounter) Write(b []byte) (int, error) {
	*n += byteCounter(len(b))
	return len(b), nil
}

func (in *indenter) Write(text []byte) (int, error) {
	for i, c := range text {
		if err := in.writeByte(c); err != nil {
			return i, err
		}
	}
	return len(text), nil
}

// writeByte also reports the errors of its earlier writes, because a bufio.Writer keeps them.
func (in *indenter) writeByte(c byte) error {
	if in.inString {
		in.inString, in.escaped = in.escaped || c != '"', !in.escaped && c == '\\'
		return in.out.WriteByte(c)
	}
	if c <= ' ' {
		return nil
	}
	closes := c == '}' || c == ']'
	if closes {
		in.depth--
	}
	if closes != in.justOpened {
		in.newLine()
	}
	err := in.out.WriteByte(c)
	in.justOpened = c == '{' || c == '['
	switch c {
	case '{', '[':
		in.depth++
	case '"':
		in.inString = true
	case ',':
		in.newLine()
	case ':':
		in.out.WriteByte(' ')
	}
	return err
}

func (in *indenter) newLine() {
	in.out.WriteByte('\n')
	for range in.depth {
		in.out.WriteString("    ")
	}
}

// finish ends the last line, and writes what is buffered.
func (in *indenter) finish() {
	in.out.WriteByte('\n')
	in.out.Flush()
}
