// Package shell quotes text for the commands that messages tell an operator to type.
package shell

import "strings"

// Word returns text as one word of a shell command, in quotes if necessary. Agents choose their own names, so a name can be $(id).
func Word(text string) string {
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

// Argument is like Word, for a positional argument after all flags. A name can begin with a dash, and then needs "--" before it.
func Argument(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + Word(text)
	}
	return Word(text)
}
