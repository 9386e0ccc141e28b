// Package redact hides secrets in what Lictor logs or shows. Text finds them by their form, and Fields by the names of their fields.
// Both guess, so they are for input that Lictor does not interpret. Code that knows where its secrets are leaves them out itself.
package redact

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"

	"lictor/rpc/wire"
)

// This file finds secrets by their form in texts that callers have chosen, such as names in a path. People type the secret
// of a token where an ID belongs, and both are UUIDs.

// secretForms find the forms that tokens and keys have. Each returns the bounds of its first match, and zeros if there is none.
// The audit log calls them for each request, and regular expressions would cost several times as much as the rest of its work.
var secretForms = []func(text string) (start, end int){findPrefixedToken, findUUID, findBase64Key, findLongWord}

// prefixedToken matches join tokens and JSON Web Tokens.
var prefixedToken = regexp.MustCompile(wire.JoinTokenPrefix + `[\w-]+|eyJ[\w-]+\.[\w.-]+`)

func findPrefixedToken(text string) (start, end int) {
	if !strings.Contains(text, wire.JoinTokenPrefix) && !strings.Contains(text, "eyJ") {
		return 0, 0
	}
	if match := prefixedToken.FindStringIndex(text); match != nil {
		return match[0], match[1]
	}
	return 0, 0
}

// findUUID also finds a UUID whose last group is cut short, down to one digit.
func findUUID(text string) (start, end int) {
	const shape, shortest = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx", 25
	matches := func(c, wanted byte) bool {
		if wanted == '-' {
			return c == '-'
		}
		return hexDigits[c]
	}
	for ; start+shortest <= len(text); start++ {
		n := 0
		for n < len(shape) && start+n < len(text) && matches(text[start+n], shape[n]) {
			n++
		}
		if n >= shortest {
			return start, start + n
		}
	}
	return 0, 0
}

// findBase64Key finds a run of base64 digits that looks random, together with its padding.
func findBase64Key(text string) (start, end int) {
	for {
		start, end = findRun(text, end, base64Digits, shortestForm)
		if end == 0 {
			return 0, 0
		}
		for range 2 {
			if strings.HasPrefix(text[end:], "=") {
				end++
			}
		}
		if isRandomBase64(text[start:end]) {
			return start, end
		}
	}
}

// findLongWord finds 24 or more letters and digits, of which at least one is a digit.
func findLongWord(text string) (start, end int) {
	for {
		start, end = findRun(text, end, alphanumerics, 24)
		if end == 0 || hasDigit(text[start:end]) {
			return start, end
		}
	}
}

// findRun returns the bounds of the first run of at least minLength bytes of set in text[offset:], and zeros if there is none.
func findRun(text string, offset int, set *byteSet, minLength int) (start, end int) {
	for start = offset; start+minLength <= len(text); start = end + 1 {
		end = start
		for end < len(text) && set[text[end]] {
			end++
		}
		if end-start >= minLength {
			return start, end
		}
	}
	return 0, 0
}

type byteSet [256]bool

const lettersAndDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"

var (
	hexDigits     = newByteSet("0123456789abcdefABCDEF")
	alphanumerics = newByteSet(lettersAndDigits)
	base64Digits  = newByteSet(lettersAndDigits + "+/")
)

func newByteSet(members string) *byteSet {
	var set byteSet
	for _, c := range []byte(members) {
		set[c] = true
	}
	return &set
}

// shortestForm is the length of the shortest key or whole token that secretForms match. Shorter texts are not searched.
const shortestForm = 22

func hasDigit(text string) bool { return strings.ContainsAny(text, "0123456789") }

// isRandomBase64 distinguishes a key in base64 from a path of words, which has the same characters.
func isRandomBase64(text string) bool {
	var upper, lower int
	for _, c := range text {
		switch {
		case c >= 'A' && c <= 'Z':
			upper++
		case c >= 'a' && c <= 'z':
			lower++
		}
	}
	if strings.HasSuffix(text, "=") {
		return min(upper, lower) > 0
	}
	return min(upper, lower) >= 6 && hasDigit(text)
}

// Fingerprint names a secret without giving it away: it is the first 12 hex digits of its SHA-256.
func Fingerprint(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:6])
}

// Text replaces each part of a text that has the form of a token or a key by "<hidden:FINGERPRINT>". A reader who knows the
// secret can still search a log for its fingerprint. The running time grows with the length of the text, which the caller must
// limit.
func Text(text string) string { return TextIf(text, func(string) bool { return true }) }

// TextIf is like Text. It replaces only the parts for which isSecret returns true.
func TextIf(text string, isSecret func(part string) bool) string {
	if len(text) < shortestForm || !strings.ContainsAny(text, "0123456789=-") {
		return text
	}
	for _, find := range secretForms {
		text = redactForm(text, find, isSecret)
	}
	return text
}

// redactForm is TextIf for one of secretForms.
func redactForm(text string, find func(string) (start, end int), isSecret func(part string) bool) string {
	var public []byte
	copied := 0 // text[:copied] has been processed into public
	for searched := 0; ; {
		start, end := find(text[searched:])
		if end == 0 {
			break
		}
		start, end = searched+start, searched+end
		if part := text[start:end]; isSecret(part) {
			public = append(public, text[copied:start]+"<hidden:"+Fingerprint(part)+">"...)
			copied = end
		}
		searched = end
	}
	if copied == 0 {
		return text
	}
	return string(public) + text[copied:]
}
