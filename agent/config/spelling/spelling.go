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
	best, least := "", max(1, len(word)/3)+1
	for _, c := range slices.Sorted(slices.Values(candidates)) {
		d := distance(word, c)
		if len(word) >= 3 && strings.HasPrefix(c, word) {
			d = min(d, 1)
		}
		if d < least && d < len(word) {
			best, least = c, d
		}
	}
	return best
}

// Mistyped returns the known key that somebody has mistyped as key, or "" if key seems to be another one.
//
// Keys consist of words, and a new key often differs from a known one in a single word: grpc_max_conns
// from rpc_max_conns. So similar letters mean a mistake only if key has a word that no known key has.
// The same words in another form always do: see sameWords.
func Mistyped(key string, known []string, isWord func(string) bool) string {
	words := Words(key)
	strange := slices.ContainsFunc(words, func(word string) bool { return !isWord(word) })
	best, least := "", max(1, len(key)/4)+1
	for _, k := range slices.Sorted(slices.Values(known)) {
		if sameWords(words, Words(k), isWord) {
			return k
		}
		if !strange {
			continue
		}
		// Words that both keys have make no other word a mistake: error_threshold is not info_threshold.
		others := slices.DeleteFunc(slices.Clone(words), func(word string) bool { return slices.Contains(Words(k), word) })
		if d := distance(key, k); d < least && d < len(key) && d <= max(1, len(strings.Join(others, "_"))/3) {
			best, least = k, d
		}
	}
	return best
}

// sameWords reports whether a and b differ only in the order of their words, in where these are divided, or
// in their endings: port and ports, bind_address and bind_addr.
func sameWords(a, b []string, isWord func(string) bool) bool {
	return strings.Join(a, "") == strings.Join(b, "") ||
		slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b))) ||
		slices.EqualFunc(a, b, func(x, y string) bool { return sameWord(x, y, isWord) })
}

// LacksWord reports whether key has all words of the known key but one, as bind has of bind_addr.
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

// maxEnding is how many letters an ending may have that turns a word into another known one.
const maxEnding = 3

// sameWord reports whether one word is the other, or the beginning of it. But namespace is not name.
func sameWord(a, b string, isWord func(string) bool) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	ending, ok := strings.CutPrefix(b, a)
	return a == b || ok && len(a) >= 3 && (len(ending) <= maxEnding || !isWord(a) || !isWord(b))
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
