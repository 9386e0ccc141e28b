package checks

import (
	"cmp"
	"encoding/base64"
	"net/url"
	"slices"
	"strings"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

const (
	hidden = "hidden"
	// minSecret is the length of the shortest password that is hidden wherever it appears. A shorter one is
	// often a part of ordinary words.
	minSecret = 6
)

// replacement is a text that must not appear in outputs, and what appears in its place.
type replacement struct{ secret, public string }

// publicOutput returns what hides the secrets of a definition in the outputs of its check: the users and queries
// of URLs, and passwords and tokens in them, in headers and in arguments. The author of the check knows them, but
// everybody who may read the service sees the output. They get there with the name of the target, with errors,
// and if the target or the program repeats them.
func (d *Definition) publicOutput() *publicText {
	var all secrets
	for _, target := range []string{d.HTTP, d.GRPC, d.TCP, d.UDP, d.H2Ping} {
		all.inTarget(target)
	}
	for name, values := range d.Header {
		for _, v := range values {
			if wire.IsSecretName(name) {
				all.add(v)
			}
			all.inWords(name + ": " + v)
		}
	}
	all.inWords(strings.Join(d.Args, " "))
	// The first text that fits is replaced. One can be the beginning of another.
	slices.SortStableFunc(all, func(a, b replacement) int { return cmp.Compare(len(b.secret), len(a.secret)) })
	var pairs []string
	for _, r := range all {
		pairs = append(pairs, r.secret, r.public)
	}
	return &publicText{all, strings.NewReplacer(pairs...)}
}

// isSecretHeader reports whether a header is meant for the target of a check alone. Referer has the URL of the target with
// its query.
func isSecretHeader(name string, values []string) bool {
	var found secrets
	found.inWords(strings.Join(values, " "))
	name = strings.ToLower(name)
	return len(found) > 0 || wire.IsSecretName(name) || name == "referer" || strings.Contains(name, "auth") || strings.HasSuffix(name, "key")
}

// publicText hides secrets in outputs.
type publicText struct {
	secrets secrets
	whole   *strings.Replacer
}

// minRest is the length of the shortest end of a secret that is hidden where an output was cut.
const minRest = 3

// Replace returns an output without the secrets.
func (p *publicText) Replace(output string) string {
	if begin := script.CutAt(output); begin > 0 {
		for _, r := range p.secrets { // the output may begin in the middle of one
			for i := 1; i <= len(r.secret)-minRest; i++ {
				if rest, ok := strings.CutPrefix(output[begin:], r.secret[i:]); ok {
					return output[:begin] + hidden + p.whole.Replace(rest)
				}
			}
		}
	}
	return p.whole.Replace(output)
}

type secrets []replacement

func (s *secrets) add(secret string) {
	if len(secret) >= minSecret {
		*s = append(*s, replacement{secret, hidden})
	}
}

// inTarget finds the secrets in a URL, or in a target of the form host:port/service.
func (s *secrets) inTarget(target string) {
	if _, rest, ok := strings.Cut(target, "://"); ok {
		target = rest
	}
	target, _, _ = strings.Cut(target, "#")
	address, query, _ := strings.Cut(target, "?")
	host, _, _ := strings.Cut(address, "/")
	if at := strings.LastIndex(host, "@"); at >= 0 {
		user := host[:at]
		*s = append(*s, replacement{user + "@", hidden + "@"})
		name, password, ok := strings.Cut(user, ":")
		s.addEscaped(cmp.Or(password, name))
		if !ok {
			user += ":"
		}
		if plain, err := url.PathUnescape(user); err == nil {
			s.add(base64.StdEncoding.EncodeToString([]byte(plain))) // as the header Authorization has it
		}
	}
	if query == "" {
		return
	}
	*s = append(*s, replacement{"?" + query, "?" + hidden})
	for part := range strings.SplitSeq(query, "&") {
		if name, value, _ := strings.Cut(part, "="); wire.IsSecretName(name) {
			s.addEscaped(value)
		}
	}
}

// addEscaped adds a part of a URL, as it is written there and as it is meant.
func (s *secrets) addEscaped(part string) {
	s.add(part)
	if plain, err := url.QueryUnescape(part); err == nil && plain != part {
		s.add(plain)
	}
}

// inWords finds the secrets in a header or a command line: URLs, --password=X, --password X, X-Api-Key: X, and
// Authorization: Bearer X.
func (s *secrets) inWords(line string) {
	next := false // the next word is a secret
	for _, word := range strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n'\"", r) }) {
		if strings.Contains(word, "://") {
			s.inTarget(word)
			continue
		}
		if strings.EqualFold(word, "bearer") || strings.EqualFold(word, "basic") {
			next = true
			continue
		}
		if next {
			s.add(word)
		}
		name, value := word, ""
		if i := strings.IndexAny(word, "=:"); i >= 0 {
			name, value = word[:i], word[i+1:]
		}
		named := len(name) < len(word) || strings.HasPrefix(name, "-")
		secret := !next && named && wire.IsSecretName(name)
		if secret {
			s.add(value)
		}
		next = secret && value == ""
	}
}
