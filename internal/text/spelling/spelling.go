// Package spelling guesses what a mistyped word was meant to be.
package spelling

import (
	"math/bits"
	"slices"
	"strings"
)

// maxLength is the length above which words are not compared.
const maxLength = 128

// Keys is a set of known keys, prepared for many comparisons. It is safe for concurrent use.
type Keys []spelled

// spelled is a key in the forms that comparisons need.
type spelled struct {
	text          string
	words, sorted []string
	joined        string // the words without separators
	letters       uint64 // a bit for each byte that text has; some bytes share a bit
}

func spell(text string) spelled {
	s := spelled{text: text, words: Words(text)}
	s.sorted, s.joined = slices.Clone(s.words), strings.Join(s.words, "")
	slices.Sort(s.sorted)
	for i := range len(text) {
		s.letters |= 1 << (text[i] % 64)
	}
	return s
}

// NewKeys prepares keys. If several fit equally well, the methods return the first one in alphabetical order.
func NewKeys(keys []string) Keys {
	var known Keys
	for _, key := range slices.Sorted(slices.Values(keys)) {
		known = append(known, spell(key))
	}
	return known
}

// Nearest returns the candidate that is most similar to word or begins with it, or "" if
// none is similar enough to suggest.
func Nearest(word string, candidates []string) string { return NewKeys(candidates).Nearest(word) }

// Nearest is like the function Nearest.
func (known Keys) Nearest(word string) string {
	given := spell(word)
	// A candidate is similar if at most a third of the letters differ. One different letter is permitted in a short word too.
	best, bestDistance := "", max(1, len(word)/3)+1
	for i := range known {
		k := &known[i]
		d := distanceBelow(&given, k, bestDistance)
		if len(word) >= 3 && strings.HasPrefix(k.text, word) {
			d = min(d, 1) // an abbreviation counts as one wrong letter
		}
		if d < bestDistance && d < len(word) {
			best, bestDistance = k.text, d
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
func (known Keys) Mistyped(key string, isWord func(string) bool) string {
	given := spell(key)
	hasUnknownWord := slices.ContainsFunc(given.words, func(word string) bool { return !isWord(word) })
	best, bestDistance := "", max(1, len(key)/4)+1 // at most a quarter of all letters may be wrong
	for i := range known {
		k := &known[i]
		if sameWords(&given, k, isWord) {
			return k.text
		}
		if !hasUnknownWord {
			continue
		}
		d := distanceBelow(&given, k, bestDistance)
		if d >= bestDistance || d >= len(key) {
			continue
		}
		// A second limit: at most a third of the letters in the words that k lacks may be wrong. Otherwise a long common word
		// would make error_threshold look like a misspelling of info_threshold.
		differing := slices.DeleteFunc(slices.Clone(given.words), func(word string) bool { return slices.Contains(k.words, word) })
		if allowed := max(1, len(strings.Join(differing, "_"))/3); d <= allowed {
			best, bestDistance = k.text, d
		}
	}
	return best
}

// sameWords reports whether a and b differ only in the order of their words, in where these are divided, or
// in their endings: port and ports, bind_address and bind_addr.
func sameWords(a, b *spelled, isWord func(string) bool) bool {
	same := func(x, y string) bool { return sameWord(x, y, isWord) }
	return a.joined == b.joined || slices.EqualFunc(a.words, b.words, same) || slices.EqualFunc(a.sorted, b.sorted, same)
}

// WithoutSeparators returns the known key whose words, written without separators, are joined, or "".
func (known Keys) WithoutSeparators(joined string) string {
	for i := range known {
		if known[i].joined == joined {
			return known[i].text
		}
	}
	return ""
}

// WithOneMoreWord returns the known keys of which key lacks one word: see LacksWord.
func (known Keys) WithOneMoreWord(key string) (keys []string) {
	words := Words(key)
	for i := range known {
		if lacksWord(words, known[i].words) {
			keys = append(keys, known[i].text)
		}
	}
	return keys
}

// WithOneWordLess returns the known keys that lack one word of key.
func (known Keys) WithOneWordLess(key string) (keys []string) {
	words := Words(key)
	for i := range known {
		if lacksWord(known[i].words, words) {
			keys = append(keys, known[i].text)
		}
	}
	return keys
}

// LacksWord reports whether key has all words of the known key except one. For example, "bind" lacks one word of "bind_addr".
func LacksWord(key, known string) bool { return lacksWord(Words(key), Words(known)) }

func lacksWord(words, all []string) bool {
	if len(words) == 0 || len(words) != len(all)-1 {
		return false
	}
	i := 0
	for i < len(words) && words[i] == all[i] {
		i++
	}
	return slices.Equal(words[i:], all[i+1:])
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

// distanceBelow returns the edit distance between two keys: how many letters have to be inserted, deleted, replaced or swapped
// with a neighbour to turn one into the other. If that is limit or more, it may return limit.
func distanceBelow(x, y *spelled, limit int) int {
	a, b := x.text, y.text
	if len(a) > maxLength || len(b) > maxLength {
		return max(len(a), len(b)) // as if they had no letter in common
	}
	// Each letter that only one of the keys has needs an edit.
	if max(len(a)-len(b), len(b)-len(a), bits.OnesCount64(x.letters&^y.letters), bits.OnesCount64(y.letters&^x.letters)) >= limit {
		return limit
	}
	var rows [3][maxLength + 1]uint8
	beforeLast, last, row := &rows[0], &rows[1], &rows[2]
	for j := range len(b) + 1 {
		last[j] = uint8(j)
	}
	for i := 1; i <= len(a); i++ {
		row[0] = uint8(i)
		for j := 1; j <= len(b); j++ {
			replace := last[j-1]
			if a[i-1] != b[j-1] {
				replace++
			}
			row[j] = min(replace, last[j]+1, row[j-1]+1)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], beforeLast[j-2]+1)
			}
		}
		if int(slices.Min(row[:len(b)+1])) >= limit { // no later row has a lower number
			return limit
		}
		beforeLast, last, row = last, row, beforeLast
	}
	return int(last[len(b)])
}
