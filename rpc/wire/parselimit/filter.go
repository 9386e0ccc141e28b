package parselimit

import "strings"

// Filter returns an error if an expression of go-bexpr has too many brackets inside each other, or too many "not" in a row.
//
// The parser also descends for each "and" and "or". Callers list thousands of names in that way, so only the length of an
// expression limits such a chain. See filter.ParseTree for the memory that it takes.
func Filter(text string) error {
	_, err := FilterLevels(text)
	return err
}

// FilterLevels is like Filter, and also returns how many levels of brackets the expression has.
func FilterLevels(text string) (levels int, _ error) {
	var brackets, negations depth
	for text != "" {
		var token string
		token, text = nextToken(text)
		switch token {
		case " ", "\t", "\r", "\n":
			continue
		case "not":
			if !negations.open() {
				return 0, tooDeep(`negations ("not")`)
			}
			continue
		case "(", "{":
			if !brackets.open() {
				return 0, tooDeep("parentheses")
			}
			levels = max(levels, int(brackets))
		case ")", "}":
			brackets.close()
		}
		negations = 0 // any other token ends a row of "not"
	}
	return levels, nil
}

// nextToken cuts a string, a word or a single byte from the beginning of an expression. Strings have no escapes.
func nextToken(text string) (token, rest string) {
	if first := text[:1]; first == `"` || first == "`" {
		_, rest, _ = strings.Cut(text[1:], first)
		return text[:len(text)-len(rest)], rest
	}
	end := strings.IndexAny(text, " \t\r\n(){}\"`")
	if end < 0 {
		return text, ""
	}
	end = max(end, 1) // a space or a bracket at the beginning is a token of one byte
	return text[:end], text[end:]
}
