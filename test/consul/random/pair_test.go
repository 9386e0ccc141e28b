package random_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

const (
	serverName = "server"
	management = consul.Management

	maxFailures = 5 // rounds that fail before a test gives up
)

// pair is one server of each program. They have the same name and configuration, and do not know each other.
type pair struct {
	t       *testing.T
	release consul.Release
	judge   *consul.Judge
	sides   [2]*side // Consul, Lictor
	tally   tally

	// These are of the current round.
	dice
	round   int
	history []string // the requests so far
	failed  bool     // there was a difference without a reason
}

// side is one of the two servers.
type side struct {
	*harness.Agent
	labels labels
}

func newPair(t *testing.T, config object, reasons []consul.Reason) *pair {
	t.Helper()
	release := consul.Find(t)
	p := &pair{t: t, release: release, judge: consul.NewJudge(t, release, reasons), tally: tally{}}
	for i, program := range []string{release.Program, ""} {
		c := harness.New(t, t.TempDir())
		c.CheckAtEnd()
		c.Token(management)
		a := c.AddServer(serverName)
		a.Run(program)
		a.Set(object{"bootstrap": true, "performance": object{"raft_multiplier": 1}, "log_level": "error", "node_id": serverID(a)})
		a.Set(config)
		harness.Must(t, a.Launch())
		p.sides[i] = &side{Agent: a}
	}
	for _, s := range p.sides {
		harness.Must(t, s.Ready())
		harness.Must(t, harness.Poll("the server to be in its catalog", func() error {
			var instances []any
			if err := s.GetJSON("/v1/health/service/consul?passing", &instances); err != nil || len(instances) > 0 {
				return err
			}
			return errors.New("it is not")
		}))
	}
	return p
}

// serverID returns a node ID that does not begin with "db". If no node is named "db1", Consul takes that name for the beginning of an ID.
func serverID(a *harness.Agent) string {
	return fmt.Sprintf("99999999-0000-0000-0000-%012x", netip.MustParseAddr(a.IP).As4())
}

// rounds calls play n times, or as often as the flags say.
func (p *pair) rounds(n int, play func()) {
	first, last := 1, n**times
	if *only != 0 {
		first, last = *only, *only
	}
	failures := 0
	for p.round = first; p.round <= last && failures < maxFailures; p.round++ {
		p.dice, p.history, p.failed = dice{rand.New(rand.NewPCG(*seed, uint64(p.round)))}, nil, false
		for _, s := range p.sides {
			s.labels = newLabels()
		}
		if play(); p.failed {
			failures++
			p.t.Logf("To see this again: -run '^%s$' -seed=%d -round=%d. The requests were:\n%s", p.t.Name(), *seed, p.round, strings.Join(p.history, "\n"))
		}
	}
	p.t.Log("How the requests have ended:", p.tally)
}

// note adds a request to the history. Its number there is that of its labels.
func (p *pair) note(request string) {
	p.history = append(p.history, fmt.Sprintf("%3d %s", len(p.history)+1, request))
	for _, s := range p.sides {
		s.labels.request = len(p.history)
	}
}

// compare gives what the two servers said to the judge.
func (p *pair) compare(request string, consul, lictor any) {
	p.t.Helper()
	if !p.judge.Check(request, consul, lictor) {
		p.failed = true
	}
}

// both calls ask for the two servers at the same time. An error ends the test.
func both[T any](p *pair, ask func(*side) (T, error)) (consul, lictor T) {
	p.t.Helper()
	var errs [2]error
	var asking sync.WaitGroup
	asking.Go(func() { consul, errs[0] = ask(p.sides[0]) })
	lictor, errs[1] = ask(p.sides[1])
	asking.Wait()
	if errs[0] != nil || errs[1] != nil {
		p.t.Fatalf("Consul: %v\nLictor: %v\nin round %d of seed %d, after:\n%s", errs[0], errs[1], p.round, *seed, strings.Join(p.history, "\n"))
	}
	return consul, lictor
}

// request is a request to the HTTP API. Its path and its body may contain labels.
type request struct {
	kind         string // for the tally
	method, path string
	body         any    // a string is sent as it is, anything else as JSON
	token        string // "" for the management token

	view func(body any) any // the part of a good answer that is compared; nil for all
}

func get(path string) request { return request{method: http.MethodGet, path: path} }
func put(path string, body any) request {
	return request{method: http.MethodPut, path: path, body: body}
}
func del(path string) request { return request{method: http.MethodDelete, path: path} }

func (r request) as(kind string) request {
	r.kind = kind
	return r
}

func (r request) text() string {
	if s, ok := r.body.(string); ok || r.body == nil {
		return s
	}
	b, err := json.Marshal(r.body)
	if err != nil {
		panic(err)
	}
	return string(b)
}

func (r request) String() string { return strings.TrimSpace(r.method + " " + r.path + " " + r.text()) }

// ask sends a request. In the answer, labels stand for indexes and IDs.
func (s *side) ask(r request) (consul.Answer, error) {
	if r.token == "" {
		r.token = management
	}
	a, err := consul.Ask(s.Agent, consul.Request{Method: r.method, Path: s.labels.resolve(r.path), Body: s.labels.resolve(r.text()), Token: r.token})
	if r.view != nil && a.Status == http.StatusOK {
		a.Body = r.view(a.Body)
	}
	return consul.Answer{Status: a.Status, Body: s.labels.apply(a.Body)}, err
}

// must is ask for a request that has to succeed. It returns the body of the answer.
func (s *side) must(r request) (any, error) {
	a, err := s.ask(r)
	if err == nil && a.Status != http.StatusOK {
		err = fmt.Errorf("%s: status %d: %v", r, a.Status, a.Body)
	}
	return a.Body, err
}

// prepare sends both servers a request that has to succeed.
func (p *pair) prepare(r request) {
	p.t.Helper()
	p.note(r.String())
	both(p, func(s *side) (any, error) { return s.must(r) })
}
