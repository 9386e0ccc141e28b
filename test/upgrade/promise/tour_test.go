package promise

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/consul"
	"lictor/test/harness"
)

const management = "00000000-1111-1111-1111-111111111111"

// startAgent starts a server of a release, with access control and its own authority, and waits until it is in the catalog.
func startAgent(t *testing.T, r *release) *harness.Agent {
	type keys = map[string]any
	c := harness.New(t, t.TempDir())
	c.CheckAtEnd()
	c.Token(management)
	a := c.AddServer("s1")
	a.Wrap("sh", "-c", `shift; exec "$0" "$@"`, r.program)
	a.Set(keys{
		"bootstrap": true, "enable_debug": true, "node_meta": keys{"rack": "a"},
		"authority":   keys{"enabled": true},
		"performance": keys{"raft_multiplier": 1},
		"telemetry":   keys{"prometheus_retention_time": "1h", "disable_hostname": true},
		"acl":         keys{"enabled": true, "default_policy": "deny", "tokens": keys{"initial_management": management, "agent": management}},
	})
	if r.packages["lictor/agent/server/snapshots/backup"] != nil {
		a.Set(keys{"backup": keys{"path": filepath.Join(c.Dir, "backups"), "interval": "1h"}})
	}
	harness.Must(t, a.Start())
	return a
}

// compareTours takes the steps of testdata/tour.txt with both programs. Then it compares the fields of the answers, and the metrics.
func compareTours(t *testing.T, old, today *release) {
	steps := readTour(t)
	before, now := newTour(t, old), newTour(t, today)
	has := commandFacts(t, old, old)
	maps.Copy(has, routesOf(t, before.agent, old))
	requireVisits(t, steps, has)
	for _, s := range steps {
		if before.take(s) {
			now.take(s)
		} else if s.isIn(has) {
			t.Errorf("%s has no answer to %s, so the step shows nothing: %s", old.commit, s.line, before.lastAnswer)
		}
	}
	maps.Copy(before.found, scrapedMetrics(t, before.agent))

	// Some fields and metrics appear only after a time, which may have passed for one agent and not yet for the other.
	var gone []string
	harness.Poll("the facts of the last release", func() error { // judge reports what stays missing
		maps.Copy(now.found, scrapedMetrics(t, now.agent))
		gone = slices.DeleteFunc(before.found.without(now.found), func(fact string) bool { return excused(old, fact) })
		for _, s := range steps {
			if slices.ContainsFunc(gone, func(fact string) bool { return strings.HasPrefix(fact, s.name()) }) {
				now.take(s)
			}
		}
		if len(gone) > 0 {
			return errors.New("some are missing")
		}
		return nil
	})
	judge(t, old, len(before.found), gone)
}

// step is one request or command. testdata/tour.txt describes the format.
type step struct {
	line  string
	keep  map[string]string // fields of the answer, by the names that later steps use
	until string
}

// name is the beginning of the facts about the answer to the step.
func (s *step) name() string { return fmt.Sprintf("%.90s -> ", s.line) }

func readTour(t *testing.T) (steps []*step) {
	text, err := os.ReadFile(filepath.Join("testdata", "tour.txt"))
	harness.Must(t, err)
	for line := range strings.Lines(string(text)) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "", "#":
		case "keep":
			name, field, _ := strings.Cut(rest, " ")
			steps[len(steps)-1].keep[name] = field
		case "until":
			steps[len(steps)-1].until = rest
		default:
			steps = append(steps, &step{line: word + " " + rest, keep: map[string]string{}})
		}
	}
	return steps
}

// visits reports whether the step uses the command or the route of a fact.
func (s *step) visits(fact string) bool {
	if command, ok := strings.CutPrefix(fact, "command "); ok {
		return strings.HasPrefix(s.line+" ", "lictor "+command+" ")
	}
	route, ok := strings.CutPrefix(fact, "route ")
	rest, begins := strings.CutPrefix(s.line, route)
	whole := rest == "" || strings.ContainsAny(rest[:1], " ?")
	takesName := strings.HasSuffix(route, "/")
	if !ok || !begins {
		return false
	}
	return whole || takesName
}

// isIn reports whether a release has the command or the route of the step.
func (s *step) isIn(has facts) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(has)), s.visits)
}

var jsonFlag = regexp.MustCompile(`^flag (.*) -(format|json)$`)

// requireVisits makes the test fail unless the tour has each route for GET, and each command with a flag for JSON.
func requireVisits(t *testing.T, steps []*step, has facts) {
	for fact := range has {
		if m := jsonFlag.FindStringSubmatch(fact); m != nil {
			fact = "command " + m[1]
		} else if !strings.HasPrefix(fact, "route GET ") {
			continue
		}
		if notInTour[fact] == "" && !slices.ContainsFunc(steps, func(s *step) bool { return s.visits(fact) }) {
			t.Errorf("testdata/tour.txt lacks the %s", fact)
		}
	}
}

// tour is the state of the steps for one release.
type tour struct {
	t          *testing.T
	program    string
	agent      *harness.Agent
	values     map[string]string // what the steps keep
	found      facts
	lastAnswer string
}

func newTour(t *testing.T, r *release) *tour {
	a := startAgent(t, r)
	return &tour{t: t, program: r.program, agent: a, values: map[string]string{"ip": a.IP}, found: facts{}}
}

// take takes a step, notes the facts of its answer, and reports whether it has succeeded.
func (o *tour) take(s *step) (succeeded bool) {
	line := s.line
	for name, value := range o.values {
		line = strings.ReplaceAll(line, "<"+name+">", value)
	}
	var answer any
	harness.Must(o.t, harness.Poll("the answer to "+s.line, func() error {
		var known bool
		if args, isCommand := strings.CutPrefix(line, "lictor "); isCommand {
			answer, succeeded, known = o.command(args)
		} else {
			answer, succeeded, known = o.request(line)
		}
		text, _ := json.Marshal(answer) // it was read from JSON
		o.lastAnswer = fmt.Sprintf("%.300s", text)
		if known && !strings.Contains(string(text), s.until) {
			return fmt.Errorf("it is %s", o.lastAnswer)
		}
		return nil
	}))
	if !succeeded {
		return false
	}
	for name, field := range s.keep {
		object, _ := answer.(map[string]any)
		o.values[name] = fmt.Sprint(object[field])
	}
	o.found.addFields(s.name(), answer)
	return true
}

// request sends a request. known is false if the agent lacks the route.
func (o *tour) request(line string) (answer any, succeeded, known bool) {
	method, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	got, err := consul.Ask(o.agent, consul.Request{Method: method, Path: path, Body: body, Token: management})
	harness.Must(o.t, err)
	text, _ := got.Body.(string)
	return got.Body, got.Status < 300, !strings.HasPrefix(text, "Invalid URL path")
}

// command runs a command. It has succeeded if it prints JSON: some end with a status that describes the cluster.
func (o *tour) command(args string) (answer any, succeeded, known bool) {
	cmd := exec.CommandContext(o.t.Context(), o.program, strings.Fields(args)...)
	cmd.Dir = o.agent.Dir
	cmd.Env = []string{
		"LICTOR_HTTP_ADDR=" + o.agent.Addr(harness.HTTPPort), "LICTOR_RPC_ADDR=" + o.agent.Addr(harness.LocalPort),
		"LICTOR_HTTP_TOKEN=" + management,
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	var values []any // snapshot decode prints several
	for d := json.NewDecoder(bytes.NewReader(out)); d.Decode(&answer) == nil; answer = nil {
		values = append(values, answer)
	}
	switch len(values) {
	case 0:
		return string(out) + stderr.String(), err == nil, !strings.HasPrefix(stderr.String(), "Unknown command")
	case 1:
		return values[0], true, true
	}
	return values, true, true
}

// dataKey matches the keys of objects that differ from run to run: IDs, fingerprints, addresses and gossip keys.
var dataKey = regexp.MustCompile(`^([0-9a-f-]{16,}|[0-9.:]+|[\w+/]{43}=)$`)

// addFields adds the path of each field in a JSON value, with its type. A secret that is hidden counts as missing, because a
// program cannot use it. So does the secret of the anonymous token, which is in each list of tokens and is never hidden.
func (f facts) addFields(path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		f[path+" (object)"] = true
		if strings.HasSuffix(path, ".Labels") { // of the metrics that the last seconds have happened to measure
			break
		}
		for name, inner := range v {
			f.addFields(path+"."+dataKey.ReplaceAllString(name, "*"), inner)
		}
	case []any:
		f[path+" (list)"] = true
		for _, inner := range v {
			f.addFields(path+"[]", inner)
		}
	case string:
		if v != wire.HiddenToken && v != wire.ACLAnonymousSecret {
			f[path+" (string)"] = true
		}
	case json.Number, float64:
		f[path+" (number)"] = true
	case bool:
		f[path+" (boolean)"] = true
	}
	f[path] = true
}
