package checks

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"lictor/agent/services/script"
	"lictor/rpc/wire/redact"
)

// This file removes the secrets of a check's definition from the output of the check. The author of the check knows
// these secrets, but everyone who may read the service sees the output. A secret can reach the output through the name
// of the target, through an error, or because the target or the program echoes it.

const (
	hidden = "hidden"
	// minSecret is the length of the shortest password that is hidden wherever it appears. A shorter password often
	// occurs inside ordinary words.
	minSecret = 6
)

// replacement pairs a secret with the text that replaces it in outputs.
type replacement struct{ secret, public string }

// newSecretFilter returns a filter that hides the secrets of d: the user information and the query of URLs, and passwords
// and tokens in URLs, headers and arguments.
func (d *Definition) newSecretFilter() *secretFilter {
	var found secrets
	for _, target := range []string{d.HTTP, d.GRPC, d.TCP, d.UDP, d.H2Ping} {
		found.addFromTarget(target)
	}
	for name, values := range d.Header {
		for _, v := range values {
			if redact.IsSecretName(name) {
				found.add(v)
			}
			found.addFromWords(name + ": " + v)
		}
	}
	found.addFromWords(strings.Join(d.Args, " "))
	if len(found) == 0 {
		return noSecrets
	}
	// The replacer uses the first secret that matches, and one secret can be a prefix of another. So the longest comes
	// first.
	slices.SortStableFunc(found, func(a, b replacement) int { return cmp.Compare(len(b.secret), len(a.secret)) })
	var pairs []string
	for _, r := range found {
		pairs = append(pairs, r.secret, r.public)
	}
	return &secretFilter{found, strings.NewReplacer(pairs...)}
}

// secretFilter hides secrets in outputs.
type secretFilter struct {
	secrets  secrets
	replacer *strings.Replacer
}

// noSecrets is the filter of most checks, which share it.
var noSecrets = &secretFilter{replacer: strings.NewReplacer()}

// minRest is the length of the shortest suffix of a secret that is hidden at the start of a truncated output.
const minRest = 3

// Replace returns an output without the secrets.
//
// If an output was too long, a notice has replaced its beginning, and the cut may be in the middle of a secret. Of "password", the
// kept part may have only "word". Replace hides such a rest too.
func (p *secretFilter) Replace(output string) string {
	if cut := script.FindCut(output); cut > 0 {
		notice, kept := output[:cut], output[cut:]
		if n := p.secrets.restAfterCut(kept); n > 0 {
			return p.replacer.Replace(notice) + hidden + p.replacer.Replace(kept[n:])
		}
	}
	return p.replacer.Replace(output)
}

// maxQuoted is how many characters of an error, a status line or an address appear in an output.
const maxQuoted = 256

// shorten cuts a long text to maxQuoted characters. It hides the secrets first, because Replace does not find a secret that has
// lost its end.
func (p *secretFilter) shorten(text string) string {
	if len(text) <= maxQuoted {
		return text
	}
	return fmt.Sprintf("%.*s", maxQuoted, p.replacer.Replace(text))
}

type secrets []replacement

// restAfterCut returns how many bytes at the start of kept are the rest of a secret that was cut.
func (s *secrets) restAfterCut(kept string) int {
	n := s.longestSuffixAtStart(kept)
	if afterMark, ok := strings.CutPrefix(kept, "?"); ok { // a cut inside a character leaves a question mark
		if length := s.longestSuffixAtStart(afterMark); length > 0 {
			n = max(n, len("?")+length)
		}
	}
	return n
}

// longestSuffixAtStart returns the length of the longest suffix of a secret with which text begins, or 0 if it is below minRest.
func (s *secrets) longestSuffixAtStart(text string) (longest int) {
	for _, r := range *s {
		for n := min(len(r.secret), len(text)); n >= minRest && n > longest; n-- {
			if strings.HasSuffix(r.secret, text[:n]) {
				longest = n
			}
		}
	}
	return longest
}

func (s *secrets) add(secret string) {
	if len(secret) >= minSecret {
		*s = append(*s, replacement{secret, hidden})
	}
}

// addFromTarget finds the secrets in a URL, or in a target of the form host:port/service.
func (s *secrets) addFromTarget(target string) {
	if _, rest, ok := strings.Cut(target, "://"); ok {
		target = rest
	}
	target, _, _ = strings.Cut(target, "#")
	address, query, _ := strings.Cut(target, "?")
	host, _, _ := strings.Cut(address, "/")
	if user, _, found := strings.CutLast(host, "@"); found {
		*s = append(*s, replacement{user + "@", hidden + "@"})
		name, password, ok := strings.Cut(user, ":")
		s.addEscaped(cmp.Or(password, name)) // without a password, the user name may be a token
		if !ok {
			user += ":"
		}
		if plain, err := url.PathUnescape(user); err == nil {
			s.add(base64.StdEncoding.EncodeToString([]byte(plain))) // the encoding in the Authorization header
		}
	}
	if query == "" {
		return
	}
	*s = append(*s, replacement{"?" + query, "?" + hidden})
	for part := range strings.SplitSeq(query, "&") {
		if name, value, _ := strings.Cut(part, "="); redact.IsSecretName(name) {
			s.addEscaped(value)
		}
	}
}

// addEscaped adds a part of a URL, in both its escaped and its unescaped form.
func (s *secrets) addEscaped(part string) {
	s.add(part)
	if plain, err := url.QueryUnescape(part); err == nil && plain != part {
		s.add(plain)
	}
}

// addFromWords finds the secrets in a header or a command line: URLs, --password=X, --password X, X-Api-Key: X, and
// Authorization: Bearer X.
func (s *secrets) addFromWords(line string) {
	nextIsSecret := false
	for _, word := range strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n'\"", r) }) {
		if strings.Contains(word, "://") {
			s.addFromTarget(word)
			continue
		}
		if strings.EqualFold(word, "bearer") || strings.EqualFold(word, "basic") {
			nextIsSecret = true
			continue
		}
		if nextIsSecret {
			s.add(word)
			nextIsSecret = false
			continue
		}
		name, value := word, ""
		if i := strings.IndexAny(word, "=:"); i >= 0 {
			name, value = word[:i], word[i+1:]
		}
		isFlagOrPair := len(name) < len(word) || strings.HasPrefix(name, "-")
		if isFlagOrPair && redact.IsSecretName(name) {
			s.add(value)
			nextIsSecret = value == "" // as in "--password X"
		}
	}
}
