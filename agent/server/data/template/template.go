// Package template makes prepared queries from templates.
//
// A template matches every name that begins with its own name. The texts in its Service,
// except for the keys of metadata, can contain these variables:
//
//	${name.full}      the whole name that was requested
//	${name.prefix}    the name of the template
//	${name.suffix}    the rest of the requested name
//	${match(N)}       group N of Template.Regexp in the requested name; group 0 is the
//	                  whole match; "" if there is no such group
//	${agent.segment}  the network segment of the agent that received the request
//
// "$${" stands for "${". There are no operators and no functions, and inserted text is not
// expanded again. Check limits the cost of a template when it is written, and Generate when
// it is used.
package template

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// Limits. The time of a match is proportional to the length of the name and the size of the
// compiled expression. With these limits it is a few milliseconds at most.
const (
	MaxName      = 255       // length of a requested name, in bytes, as in DNS
	maxRegexp    = 1 << 10   // length of a regular expression, in bytes
	maxRepeated  = 1000      // characters that a regular expression repeats with {}; four times the longest name
	maxGenerated = 128 << 10 // length of all texts in a generated query, in bytes
)

// extraSteps is how many more instructions a compiled expression may have than its text has bytes. A repeated character takes two.
const extraSteps = 2 * maxRepeated

// CheckTexts is the cheap part of Check. Of the regular expression, it checks only the length.
func CheckTexts(q *wire.PreparedQuery) error {
	if len(q.Template.Regexp) > maxRegexp {
		return limit.PreparedQuery.Errorf("%w: Template.Regexp has %d bytes, at most %d are allowed",
			wire.ErrTooLarge, len(q.Template.Regexp), maxRegexp)
	}
	if q.Template.Type == "" { // the query is no template, so nothing is compiled or replaced
		return nil
	}
	withoutRegexp := *q
	withoutRegexp.Template.Regexp = ""
	_, err := Generate(&withoutRegexp, q.Name, "")
	return err
}

// Check returns an error if the regular expression or a variable of a template is invalid. It can take a second, so the rights of
// the caller must be checked first.
func Check(q *wire.PreparedQuery) error {
	if err := CheckTexts(q); err != nil {
		return err
	}
	if q.Template.Type == "" {
		return nil
	}
	if err := parselimit.Regexps(q.Template.Regexp); err != nil {
		return fmt.Errorf("Template.Regexp is too complex: %w", err)
	}
	tree, err := syntax.Parse(q.Template.Regexp, syntax.Perl)
	if err != nil {
		return fmt.Errorf("Template.Regexp: %w", err)
	}
	if steps(tree) > len(q.Template.Regexp)+extraSteps { // estimated without compiling, which can take a second
		return limit.Regexps.Errorf("Template.Regexp is too complex: it repeats more than %d characters; use smaller numbers in {}", maxRepeated)
	}
	_, err = Generate(q, q.Name, "")
	return err
}

// steps estimates the number of instructions in the compiled expression. The result is capped just above the largest
// number that Check accepts.
func steps(re *syntax.Regexp) int {
	n := 0
	for _, sub := range re.Sub {
		n += steps(sub)
	}
	switch re.Op {
	case syntax.OpConcat:
	case syntax.OpLiteral:
		n = len(re.Rune)
	case syntax.OpRepeat:
		n = (n + 1) * max(re.Min, re.Max, 1)
	default:
		n += 1 + len(re.Sub)
	}
	return min(n, maxRegexp+extraSteps+1)
}

// Generate returns the query that the template q makes for a requested name. It does not
// change q. The result may share data with q.
func Generate(q *wire.PreparedQuery, name, segment string) (*wire.PreparedQuery, error) {
	v := variables{name: name, prefix: q.Name, segment: segment, bytesLeft: maxGenerated}
	if q.Template.Regexp != "" {
		re, err := regexp.Compile(q.Template.Regexp)
		if err != nil {
			return nil, fmt.Errorf("Template.Regexp: %w", err)
		}
		v.match = re.FindStringSubmatch(name)
	}
	out := *q
	if err := v.expandService(&out.Service); err != nil {
		return nil, err
	}
	if q.Template.RemoveEmptyTags {
		// Tags is a copy, so q is not changed: see variables.expandList.
		out.Service.Tags = slices.DeleteFunc(out.Service.Tags, func(tag string) bool { return tag == "" })
	}
	return &out, nil
}

// variables has the values of a template's variables, and the first error of an expansion.
type variables struct {
	name, prefix, segment string
	match                 []string
	bytesLeft             int // how many more bytes may be written
	err                   error
}

// expandService expands the variables in all texts of s. It replaces the lists and maps of s by copies, because s shares them with
// the template.
func (v *variables) expandService(s *wire.ServiceQuery) error {
	for _, text := range []*string{&s.Service, &s.SamenessGroup, &s.Near, &s.Peer} {
		*text = v.expand("Service", *text)
	}
	s.Tags = v.expandList("Tags", s.Tags)
	s.IgnoreCheckIDs = v.expandList("IgnoreCheckIDs", s.IgnoreCheckIDs)
	s.NodeMeta = v.expandValues("NodeMeta", s.NodeMeta)
	s.ServiceMeta = v.expandValues("ServiceMeta", s.ServiceMeta)
	s.Failover.Datacenters = v.expandList("Failover.Datacenters", s.Failover.Datacenters)
	if len(s.Failover.Targets) > 0 {
		targets := make([]wire.QueryFailoverTarget, len(s.Failover.Targets))
		for i, t := range s.Failover.Targets {
			targets[i] = wire.QueryFailoverTarget{Datacenter: v.expand("Failover.Targets", t.Datacenter), PeerName: t.PeerName}
		}
		s.Failover.Targets = targets
	}
	return v.err
}

func (v *variables) expandList(field string, texts []string) []string {
	if len(texts) == 0 {
		return texts
	}
	out := make([]string, len(texts))
	for i, text := range texts {
		out[i] = v.expand(field, text)
	}
	return out
}

func (v *variables) expandValues(field string, texts map[string]string) map[string]string {
	if len(texts) == 0 {
		return texts
	}
	out := make(map[string]string, len(texts))
	for k, text := range texts {
		out[k] = v.expand(field, text)
	}
	return out
}

// expand replaces the variables in a text. After an error it returns "".
func (v *variables) expand(field, text string) string {
	var out strings.Builder
	for v.err == nil {
		before, rest, found := strings.Cut(text, "${")
		v.write(&out, before)
		switch {
		case !found:
			return out.String()
		case strings.HasSuffix(before, "$"):
			v.write(&out, "{") // "$${": the first $ is there already
			text = rest
			continue
		}
		name, after, closed := strings.Cut(rest, "}")
		value, known := v.value(strings.TrimSpace(name))
		switch {
		case !closed:
			v.err = fmt.Errorf("%s: \"${\" without \"}\"; write \"$${\" for the text itself", field)
		case !known:
			v.err = fmt.Errorf("%s: unknown variable ${%.64s}; there are ${name.full}, ${name.prefix}, ${name.suffix}, ${match(N)} and ${agent.segment}",
				field, name)
		}
		v.write(&out, value)
		text = after
	}
	return ""
}

func (v *variables) write(out *strings.Builder, text string) {
	v.bytesLeft -= len(text)
	if v.bytesLeft < 0 {
		if v.err == nil {
			v.err = limit.PreparedQuery.Errorf("the template makes a query of more than %d bytes", maxGenerated)
		}
		return
	}
	out.WriteString(text)
}

func (v *variables) value(name string) (text string, known bool) {
	switch name {
	case "name.full":
		return v.name, true
	case "name.prefix":
		return v.prefix, true
	case "name.suffix":
		return v.suffix(), true
	case "agent.segment":
		return v.segment, true
	}
	number, ok := strings.CutPrefix(name, "match(")
	number, closed := strings.CutSuffix(number, ")")
	n, err := strconv.Atoi(strings.TrimSpace(number))
	if !ok || !closed || err != nil || n < 0 {
		return "", false
	}
	if n >= len(v.match) {
		return "", true
	}
	return v.match[n], true
}

// suffix returns the requested name without the prefix. Upper and lower case may differ.
func (v *variables) suffix() string {
	if n := len(v.prefix); len(v.name) >= n && strings.EqualFold(v.name[:n], v.prefix) {
		return v.name[n:]
	}
	return strings.TrimPrefix(strings.ToLower(v.name), strings.ToLower(v.prefix))
}
