package consul

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// A script in testdata has one request in each line: the method, the path and, after a space, the body. Indented lines
// below a request say more about it:
//
//	keep NAME FIELD   later requests have the value of this field of the answer in place of <NAME>
//	until TEXT        the request is repeated until the answer has the texts of all such lines
//	while TEXT        the request is repeated as long as the answer has this text
//	token SECRET      the request has this token, or none if SECRET is missing
//	unordered FIELDS  the order of the objects that these fields identify means nothing
//	sorted            the answer is a map of lists, whose order means nothing
//	types             only the types of the fields are compared, and the first element of each list
//	unjudged          the request only prepares others, and its answer is not compared
//	effect            the request shows the effect of the one before, and is compared only if that one had the same status
//	since RELEASE     older releases of Consul lack the feature, and the request is left out for them
//
// The line "as SECRET" is like "token", for the rest of the script. The field "index" is the header X-Consul-Index, and "body" the whole body. <dc> is
// the datacenter that answers, <here> that of the agent that is asked, and <server> the address of the server s1.

// Step is one request of a script.
type Step struct {
	Request
	place     string // file and line
	keep      map[string]string
	until     []string
	while     string
	ownToken  bool
	unordered []string
	sorted    bool
	onlyTypes bool
	unjudged  bool
	isEffect  bool
}

func (s Step) String() string {
	request := strings.TrimSpace(s.Method + " " + s.Path + " " + s.Body)
	if s.ownToken {
		return "as " + cmp.Or(s.Token, "nobody") + " " + request
	}
	return request
}

// readScripts returns the steps of the named scripts that a release of Consul can take.
func readScripts(t *testing.T, release Release, names ...string) []Step {
	t.Helper()
	var steps []Step
	for _, name := range names {
		b, err := os.ReadFile(filepath.Join("testdata", name+".txt"))
		harness.Must(t, err)
		steps = append(steps, ParseScript(t, release, name+".txt", string(b))...)
	}
	return steps
}

// ParseScript returns the steps of a script that a release of Consul can take. Messages call the script name.
func ParseScript(t *testing.T, release Release, name, script string) []Step {
	t.Helper()
	var steps []Step
	var s *Step
	var caller Step
	for i, line := range strings.Split(script, "\n") {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		first, second, _ := strings.Cut(rest, " ")
		switch {
		case word == "" || word == "#":
		case word == "as":
			caller.Token, caller.ownToken = rest, true
		case line[0] != '\t':
			steps = append(steps, caller)
			s = &steps[len(steps)-1]
			s.Method, s.Path, s.Body, s.place, s.keep = word, first, second, fmt.Sprintf("%s:%d", name, i+1), map[string]string{}
		case word == "keep":
			s.keep[first] = second
		case word == "until":
			s.until = append(s.until, rest)
		case word == "while":
			s.while = rest
		case word == "token":
			s.Token, s.ownToken = rest, true
		case word == "unordered":
			s.unordered = strings.Fields(rest)
		case word == "sorted":
			s.sorted = true
		case word == "types":
			s.onlyTypes = true
		case word == "unjudged":
			s.unjudged = true
		case word == "effect":
			s.isEffect = true
		case word == "since":
			if release.Before(rest) {
				steps, s = steps[:len(steps)-1], &Step{keep: map[string]string{}}
			}
		default:
			t.Fatalf("%s:%d: unknown word %q", name, i+1, word)
		}
	}
	return steps
}

// caller sends the requests of scripts to one agent.
type caller struct {
	agent  *harness.Agent
	dc     string // if not empty, all requests are for this other datacenter
	token  string
	values map[string]string // what the scripts keep, by name
}

// noID replaces a value that no request has kept. No object has this ID.
const noID = "00000000-0000-0000-0000-000000000abc"

var placeholder = regexp.MustCompile(`<[a-z0-9-]+>`)

func (c *caller) fill(s string) string {
	return placeholder.ReplaceAllStringFunc(s, func(name string) string {
		if v, ok := c.values[strings.Trim(name, "<>")]; ok {
			return v
		}
		return noID
	})
}

// play takes the steps, and returns the answers in the form in which they are compared.
func (c *caller) play(steps []Step) ([]Answer, error) {
	var answers []Answer
	for _, s := range steps {
		answer, err := c.take(s)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.place, err)
		}
		for name, field := range s.keep {
			c.values[name] = valueOf(answer, field)
		}
		answers = append(answers, c.comparable(s, answer))
	}
	return answers, nil
}

func (c *caller) take(s Step) (answer Answer, err error) {
	r := Request{Method: s.Method, Path: c.fill(s.Path), Body: c.fill(s.Body), Token: c.token}
	if s.ownToken {
		r.Token = c.fill(s.Token)
	}
	if c.dc != "" && !strings.Contains(r.Path, "dc=") {
		if strings.Contains(r.Path, "?") {
			r.Path += "&dc=" + c.dc
		} else {
			r.Path += "?dc=" + c.dc
		}
	}
	if s.until == nil && s.while == "" {
		return Ask(c.agent, r)
	}
	err = harness.Poll("the answer to "+s.String(), func() error {
		if answer, err = Ask(c.agent, r); err != nil {
			return err
		}
		text := fmt.Sprint(answer.Status, " ", asJSON(answer.Body))
		lacks := func(part string) bool { return !strings.Contains(text, c.fill(part)) }
		if slices.ContainsFunc(s.until, lacks) || s.while != "" && !lacks(s.while) {
			return fmt.Errorf("it is %.1000s", text)
		}
		return nil
	})
	return answer, err
}

// valueOf returns a field of an answer, or of the first element of its list.
func valueOf(a Answer, field string) string {
	if field == "index" {
		return a.Header["X-Consul-Index"]
	}
	if field == "body" {
		return fmt.Sprint(a.Body)
	}
	body := a.Body
	if list, ok := body.([]any); ok && len(list) > 0 {
		body = list[0]
	}
	object, _ := body.(map[string]any)
	if object[field] == nil {
		return noID
	}
	return fmt.Sprint(object[field])
}

func asJSON(v any) string {
	b, _ := json.Marshal(v) // v was read from JSON
	return string(b)
}
