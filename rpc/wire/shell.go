package wire

import "strings"

// ShellWord quotes text as one word of a command line that an operator may copy into a POSIX shell. Agents choose their own
// names, so a name can be $(id). A name of ordinary characters stays as it is.
func ShellWord(text string) string {
	needsQuotes := func(r rune) bool { // r may have a special meaning in some shell
		isLower, isUpper, isDigit := r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9'
		ordinary := isLower || isUpper || isDigit || strings.ContainsRune("-_.:/@%+,", r)
		return !ordinary
	}
	if text != "" && !strings.ContainsFunc(text, needsQuotes) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// ShellArgument is like ShellWord, for a positional argument after all flags. A name can begin with a dash, and then needs
// "--" before it.
func ShellArgument(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + ShellWord(text)
	}
	return ShellWord(text)
}
