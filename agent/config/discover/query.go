// Package discover parses the queries of cloud auto-join. A query is a text such as
//
//	provider=aws tag_key=role tag_value="consul server"
//
// and describes which machines to join. Package clouds runs the queries. It is a separate
// package because the client libraries of the clouds are large, and parsing a
// configuration does not need them.
//
// A query may contain credentials. Only the method Args returns them; errors and all
// other methods leave them out.
package discover

import (
	"cmp"
	"crypto/fips140"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Providers are the supported clouds. Consul supports more. The client library of vsphere
// would make the program larger by a third, and that of k8s by four fifths. packet does not
// exist any more, and the libraries of scaleway, softlayer and triton are not maintained.
var Providers = []string{"aliyun", "aws", "azure", "digitalocean", "gce", "linode", "mdns", "os", "srv", "tencentcloud"}

// Query describes the machines to find in a cloud. It is immutable.
type Query struct {
	provider string
	args     map[string]string
}

// IsQuery reports whether a join address is a query, and not an IP address, a host name
// or an address template.
func IsQuery(text string) bool { return strings.Contains(text, "=") && !strings.Contains(text, "{{") }

// Parse parses "key=value key=value ...". A value with spaces needs quotes. In double quotes,
// a backslash escapes the next character. In single quotes, all characters are as they are.
// Errors contain no value except the provider.
func Parse(text string) (*Query, error) {
	q := &Query{args: map[string]string{}}
	rest, position := strings.TrimSpace(text), "at the beginning"
	for rest != "" {
		key, after, err := word(rest, " =")
		after, found := strings.CutPrefix(strings.TrimSpace(after), "=")
		if err != nil || key == "" || !found {
			return nil, fmt.Errorf("key=value is expected %s; a value with spaces needs quotes", position)
		}
		value, after, err := word(strings.TrimSpace(after), " ")
		if err != nil {
			return nil, fmt.Errorf("the quotes of %q do not match", key)
		}
		if _, ok := q.args[key]; ok {
			return nil, fmt.Errorf("%q is given twice", key)
		}
		q.args[key] = value
		rest, position = strings.TrimSpace(after), fmt.Sprintf("after %q", key)
	}
	q.provider = q.args["provider"]
	if name, ok := q.args["username"]; ok && q.provider == "os" { // the example of go-discover has this spelling
		q.args["user_name"] = cmp.Or(q.args["user_name"], name)
		delete(q.args, "username")
	}
	switch {
	case q.provider == "":
		return nil, errors.New("provider= is missing")
	case !slices.Contains(Providers, q.provider):
		return nil, fmt.Errorf("provider %q is not part of Lictor, which has %s; give addresses instead, or a DNS name that has them",
			q.provider[:min(len(q.provider), 20)], strings.Join(Providers, ", "))
	case q.provider == "aliyun" && fips140.Enabled():
		return nil, errors.New(
			"provider aliyun signs its requests with SHA-1, which FIPS 140-3 mode excludes; give addresses instead, or a DNS name that has them")
	}
	return q, nil
}

// word splits text after its first word. The word is in quotes, or ends at one of the
// characters in delimiters.
func word(text, delimiters string) (value, rest string, err error) {
	if strings.HasPrefix(text, `"`) {
		quoted, err := strconv.QuotedPrefix(text)
		if err != nil {
			return "", "", err
		}
		value, err = strconv.Unquote(quoted)
		return value, text[len(quoted):], err
	}
	if inner, ok := strings.CutPrefix(text, "'"); ok {
		for i := range len(inner) {
			endsWord := i+1 == len(inner) || strings.IndexByte(delimiters, inner[i+1]) >= 0
			if inner[i] == '\'' && endsWord {
				return inner[:i], inner[i+1:], nil
			}
		}
		// The quote is not closed, so it belongs to the word: a password may begin with one.
	}
	if i := strings.IndexAny(text, delimiters); i >= 0 {
		return text[:i], text[i:], nil
	}
	return text, "", nil
}

// Provider returns the name of the cloud.
func (q *Query) Provider() string { return q.provider }

// Args returns all settings, including credentials. The caller may change the map.
func (q *Query) Args() map[string]string { return maps.Clone(q.args) }

// String returns the provider only, because the other settings may be secret.
func (q *Query) String() string { return "provider=" + q.provider + " ..." }

// GoString implements fmt.GoStringer.
func (q *Query) GoString() string { return q.String() }

// notSecret has the settings that never contain credentials.
var notSecret = []string{"provider", "region", "tag_key", "tag_value", "tag_name", "addr_type", "service",
	"proto", "domain", "zone_pattern", "project_name",
	"endpoint", "auth_url", "user_name", "domain_name", "label_key", "label_value"}

// shortSecret is the length below which a credential is replaced only where it is a whole
// word. Otherwise the password "p" would remove every p from a text.
const shortSecret = 8

// Hide replaces the credentials of q in a text, such as an error of a client library.
func (q *Query) Hide(text string) string {
	for key, value := range q.args {
		if value == "" || slices.Contains(notSecret, key) {
			continue
		}
		for _, encoded := range []string{value, url.QueryEscape(value), url.PathEscape(value)} {
			if len(value) >= shortSecret {
				text = strings.ReplaceAll(text, encoded, "hidden")
				continue
			}
			word := regexp.MustCompile(`(^|\W)` + regexp.QuoteMeta(encoded) + `($|\W)`)
			// Replace twice: if one character separates two occurrences, the first match consumes it, and the second
			// occurrence is missed.
			for range 2 {
				text = word.ReplaceAllString(text, "${1}hidden${2}")
			}
		}
	}
	return text
}
