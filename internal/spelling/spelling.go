// Package spelling guesses what a mistyped word was meant to be.
package spelling

import (
	"slices"
	"strings"
)

// maxLength is the length above which words are not compared.
const maxLength = 128

// Nearest returns the candidate that is most similar to word or begins with it, or "" if
// none is similar enough to suggest.
func Nearest(word string, candidates []string) string {
	// A candidate is similar if at most a third of the letters differ. One different letter is permitted in a short word too.
	best, bestDistance := "", max(1, len(word)/3)+1
	for _, c := range slices.Sorted(slices.Values(candidates)) {
		d := distance(word, c)
		if len(word) >= 3 && strings.HasPrefix(c, word) {
			d = min(d, 1) // an abbreviation counts as one wrong letter
		}
		if d < bestDistance && d < len(word) {
			best, bestDistance = c, d
		}
	}
	return best
}

// Mistyped returns the known key of which key is a misspelling, or "" if key seems to be a different key. isWord reports
// whether a word occurs in any known key.
//
// Keys consist of words. key is a misspelling in two cases:
//   - It has the words of a known key in another form, such as bind_address for bind_addr: see sameWords.
//   - It differs from a known key in a few letters, and has a word that no known key has, such as bind_adrr. Without such a
//     word, key may be a new key: grpc_max_conns is no misspelling of rpc_max_conns.
func Mistyped(key string, known []string, isWord func(string) bool) string {
	words := Words(key)
	hasUnknownWord := slices.ContainsFunc(words, func(word string) bool { return !isWord(word) })
	best, bestDistance := "", max(1, len(key)/4)+1 // at most a quarter of all letters may be wrong
	for _, k := range slices.Sorted(slices.Values(known)) {
		if sameWords(words, Words(k), isWord) {
			return k
		}
		if !hasUnknownWord {
			continue
		}
		// A second limit: at most a third of the letters in the words that k lacks may be wrong. Otherwise a long common word
		// would make error_threshold look like a misspelling of info_threshold.
		differing := slices.DeleteFunc(slices.Clone(words), func(word string) bool { return slices.Contains(Words(k), word) })
		allowed := max(1, len(strings.Join(differing, "_"))/3)
		if d := distance(key, k); d < bestDistance && d < len(key) && d <= allowed {
			best, bestDistance = k, d
		}
	}
	return best
}

// sameWords reports whether a and b differ only in the order of their words, in where these are divided, or
// in their endings: port and ports, bind_address and bind_addr.
func sameWords(a, b []string, isWord func(string) bool) bool {
	same := func(x, y string) bool { return sameWord(x, y, isWord) }
	return strings.Join(a, "") == strings.Join(b, "") ||
		slices.EqualFunc(a, b, same) ||
		slices.EqualFunc(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)), same)
}

// LacksWord reports whether key has all words of the known key except one. For example, "bind" lacks one word of "bind_addr".
func LacksWord(key, known string) bool {
	words, all := Words(key), Words(known)
	for i := range all {
		if len(words) > 0 && slices.Equal(words, slices.Concat(all[:i], all[i+1:])) {
			return true
		}
	}
	return false
}

// Words returns the words of a key: bind_addr has bind and addr.
func Words(key string) []string {
	return strings.FieldsFunc(key, func(r rune) bool { return r == '_' || r == '-' || r == ' ' || r == '.' })
}

// maxEnding is the longest suffix by which two known words may differ and still count as the same word.
const maxEnding = 3

// sameWord reports whether a and b are equal, or one is an abbreviation of the other. Two known words that differ by a
// long suffix, such as name and namespace, are not the same.
func sameWord(a, b string, isWord func(string) bool) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	ending, ok := strings.CutPrefix(b, a)
	if a == b {
		return true
	}
	if isAbbreviation := ok && len(a) >= 3; !isAbbreviation {
		return false
	}
	return len(ending) <= maxEnding || !isWord(a) || !isWord(b)
}

// distance returns the edit distance between a and b: how many letters have to be inserted,
// deleted, replaced or swapped with a neighbour to turn a into b.
func distance(a, b string) int {
	if len(a) > maxLength || len(b) > maxLength {
		return max(len(a), len(b)) // as if they had no letter in common
	}
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			replace := rows[i-1][j-1]
			if a[i-1] != b[j-1] {
				replace++
			}
			rows[i][j] = min(replace, rows[i-1][j]+1, rows[i][j-1]+1)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
