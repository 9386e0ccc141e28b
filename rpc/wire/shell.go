package wire

import (
	"strings"

	"lictor/internal/shell"
)

// ShellWord quotes text as one word of a command line that an operator may copy into a POSIX shell. Agents choose their own
// names, so a name can be $(id). A name of ordinary characters stays as it is.
func ShellWord(text string) string { return shell.Word(text) }

// ShellArgument is like ShellWord, for a positional argument after all flags. A name can begin with a dash, and then needs
// "--" before it.
func ShellArgument(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + ShellWord(text)
	}
	return ShellWord(text)
}
