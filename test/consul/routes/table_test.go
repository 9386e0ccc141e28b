package routes

import (
	"fmt"
	"strings"
	"testing"

	"lictor/test/consul"
)

// A table is a script (see ../script.go) in which each request stands for many. {a,b} in a path means each of these names. Parameters and
// fields are varied with the first name. There are more words for the indented lines:
//
//	with NAMES       the request is also sent with each value of these parameters
//	body TEXT        the request is also sent with this body
//	fields           the request is also sent with each field of its body left out, empty, and wrong
//	before REQUEST   this request prepares each variant, with the management token
//	then REQUEST     this request shows the effect of each variant, with the management token
//	filled           the request is not sent before data.txt, because its answer depends on the moment until then
//	refused          the request is sent only with tokens that lack the right, because it would not end, or stop the agent
//
// A line that is indented twice belongs to the "before" or "then" above it.

// route is an entry of a table.
type route struct {
	place                  string // file and line
	method                 string
	paths, bodies, queries []string
	before, options, then  string // lines of a script
	variesFields           bool
	onlyFilled             bool
	onlyRefused            bool
}

// readTable returns the routes of a table that a release of Consul has.
func readTable(t *testing.T, release consul.Release, name string) []*route {
	t.Helper()
	var routes []*route
	var r *route
	var last *string // r.before or r.then
	for i, line := range strings.Split(readFile(t, name), "\n") {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch {
		case word == "" || word == "#":
		case line[0] != '\t':
			path, body, _ := strings.Cut(rest, " ")
			r = &route{place: fmt.Sprintf("%s:%d", name, i+1), method: word, paths: expand(path), bodies: []string{body}}
			routes = append(routes, r)
		case line[1] == '\t':
			*last += line + "\n"
		case word == "with":
			r.queries = queriesOf(t, release, "all "+rest)
		case word == "body":
			r.bodies = append(r.bodies, rest)
		case word == "fields":
			r.variesFields = true
		case word == "before":
			r.before, last = r.before+rest+"\n\tunjudged\n", &r.before
		case word == "then":
			r.then, last = rest+"\n\teffect\n", &r.then
		case word == "filled":
			r.onlyFilled = true
		case word == "refused":
			r.onlyRefused = true
		case word == "since" && release.Before(rest):
			routes = routes[:len(routes)-1]
		default:
			r.options += line + "\n"
		}
	}
	return routes
}

// expand returns a text with each of the alternatives in its braces.
func expand(text string) (all []string) {
	prefix, rest, _ := strings.Cut(text, "{")
	alternatives, suffix, _ := strings.Cut(rest, "}")
	for one := range strings.SplitSeq(alternatives, ",") {
		all = append(all, prefix+one+suffix)
	}
	return all
}
