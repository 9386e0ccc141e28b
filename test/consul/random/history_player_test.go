package random_test

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

const (
	clientName = "client"

	// catalogWait is the longest time that a call to Lictor waits for the catalog. After a call that took so long, a read may be too early.
	catalogWait = time.Second
	// maxLooks is how often a difference may be seen, if Consul also needs time. That takes 30 seconds, or longer if the agents are slow.
	maxLooks = 600
)

// errLate means that a step has missed its deadline, so that nobody knows whether a timer has run out.
var errLate = errors.New("the step has missed its deadline")

// step is one event of a history, with its result in Consul. Texts may contain labels, and the placeholders of newPlayer.
type step struct {
	Kind string

	// At most one of these is set. Otherwise, only time passes.
	Call    string `json:",omitempty"` // the path of a PUT or DELETE request to the client agent, after the method
	Reload  string `json:",omitempty"` // the new content of the client's file
	Restart string `json:",omitempty"` // a key of stopSignals
	Page    int    `json:",omitempty"` // the new HTTP status of @page

	Body  string `json:",omitempty"` // of Call
	Token string `json:",omitempty"` // of Call; "" for the management token

	timing

	Answer  string `json:",omitempty"` // the status of the response to Call, and true or false if that is the body
	Changes view   `json:",omitempty"` // compared with the view before the step, once everything has settled
	// Pending has the IDs of checks that get a new status from the agent, and so do not have it at once.
	Pending []string `json:",omitempty"`
}

// timing places a step in time. The unit is @timer, and the time is counted from the last step with StartsClock.
type timing struct {
	StartsClock         bool    `json:",omitempty"`
	NotBefore, Deadline float64 `json:",omitempty"`
}

func (s step) String() string {
	parts := []string{s.Kind + ":", s.Call, s.Body, s.Reload, s.Restart}
	if s.Page != 0 {
		parts = append(parts, fmt.Sprint(s.Page))
	}
	if s.Token != "" {
		parts = append(parts, "with the token "+s.Token)
	}
	if s.NotBefore != 0 {
		parts = append(parts, fmt.Sprintf("after %g × @timer", s.NotBefore))
	}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), " ")
}

// isLater reports whether a fact may change after the call has returned.
func (s step) isLater(key string) bool {
	kind, id, _ := strings.Cut(key, ": ")
	switch kind {
	case inAgent + checks, inCatalog + checks:
		return slices.Contains(s.Pending, id)
	case inAgent + services, inCatalog + services:
		return false
	}
	return len(s.Pending) > 0
}

// stopSignals has the ways in which an agent ends before a restart.
var stopSignals = map[string]syscall.Signal{"crash": syscall.SIGKILL, "stop": syscall.SIGTERM, "leave": syscall.SIGINT}

// player performs steps on a server and a client of one program.
type player struct {
	program        string // "Consul" or "Lictor"
	cluster        *harness.Cluster
	server, client *side
	judge          *consul.Judge
	timer          time.Duration
	placeholders   *strings.Replacer
	page           atomic.Int64 // the HTTP status of @page

	played  []step
	view    view      // what Consul shows after the last step
	clock   time.Time // see timing
	tooSlow int       // calls that took longer than catalogWait
}

var pages atomic.Int64 // numbers the pages of players

func newPlayer(t *testing.T, h *histories, program string, timer time.Duration) *player {
	p := &player{program: "Consul", cluster: harness.NewChecked(t), judge: h.judge, timer: timer}
	if program == "" {
		p.program = "Lictor"
	}
	path := fmt.Sprint("/history/", pages.Add(1))
	p.page.Store(http.StatusOK)
	h.programs.mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(p.page.Load())) })
	p.placeholders = strings.NewReplacer(
		"@timer", timer.String(), "@page", "http://"+h.programs.plain+path, "@open", h.programs.plain, "@closed", h.programs.closed)

	shared := newLabels()
	p.server, p.client = &side{p.cluster.AddServer(serverName), shared}, &side{p.cluster.AddClient(clientName), shared}
	for i, a := range p.cluster.Agents() {
		consul.Configure(a, program, "dc1", true)
		a.Set(object{
			"node_id":            fixedID(i),
			"acl":                object{"enabled": true, "default_policy": "allow", "tokens": object{"master": management, "agent": management}},
			"connect":            object{"enabled": false},
			"gossip_lan":         object{"probe_interval": "1h"}, // so that a restart is never slow enough to count as a failure
			"leave_on_terminate": false,
		})
	}
	harness.Must(t, consul.Start(p.cluster))
	return p
}

// result is what a step has returned, and what could be read right after it.
type result struct {
	answer string
	atOnce map[string]view // by the name of the agent that was asked; nil if the step promises nothing
}

// perform does what a step says, and reads at once.
func (p *player) perform(s step) (r result, err error) {
	p.played = append(p.played, s)
	p.server.labels.request, p.client.labels.request = len(p.played), len(p.played)
	if s.StartsClock {
		p.clock = time.Now()
	}
	time.Sleep(time.Until(p.at(s.NotBefore))) // real time: the agent's timers must run
	switch {
	case s.Call != "":
		return p.call(s)
	case s.Reload != "":
		if err = p.client.Config(map[string][]byte{"services.json": []byte(p.placeholders.Replace(s.Reload))}); err == nil {
			_, err = p.client.must(put("/v1/agent/reload", nil))
		}
	case s.Restart != "":
		err = p.restart(stopSignals[s.Restart])
	case s.Page != 0:
		p.page.Store(int64(s.Page))
	}
	return result{}, err
}

func (p *player) at(timers float64) time.Time {
	return p.clock.Add(time.Duration(timers * float64(p.timer)))
}

func (p *player) isLate(s step) bool { return s.Deadline != 0 && time.Now().After(p.at(s.Deadline)) }

func (p *player) call(s step) (r result, err error) {
	method, path, _ := strings.Cut(s.Call, " ")
	begin := time.Now()
	answer, err := p.client.ask(request{method: method, path: path, body: p.placeholders.Replace(s.Body), token: s.Token})
	if err != nil {
		return r, err
	}
	r.answer = fmt.Sprint(answer.Status)
	if succeeded, ok := answer.Body.(bool); ok {
		r.answer += fmt.Sprint(" ", succeeded)
	}
	if time.Since(begin) >= catalogWait {
		p.tooSlow++
		return r, nil
	}
	r.atOnce, err = p.readViews()
	return r, err
}

// readViews reads through the server, which cannot know what the client still has to send, and then through the client.
func (p *player) readViews() (views map[string]view, err error) {
	views = map[string]view{}
	for _, s := range []*side{p.server, p.client} {
		if views[s.Name], err = s.readView(); err != nil {
			return nil, err
		}
	}
	return views, nil
}

func (p *player) restart(signal syscall.Signal) error {
	if _, err := p.client.Stop(signal); err != nil && p.program == "Consul" {
		return errors.Join(errLate, err) // 1.7 sometimes hangs in its shutdown
	} else if err != nil {
		return err
	}
	if signal == stopSignals["leave"] {
		err := harness.Poll("the client to leave the catalog", func() error {
			node, err := p.server.must(get("/v1/catalog/node/" + clientName))
			if err != nil || node == nil {
				return err
			}
			if p.program == "Consul" { // 1.7 can lose the news of a leave soon after a start, and then takes the client for failed
				_, err = p.server.must(request{method: http.MethodPut, path: "/v1/agent/force-leave/" + clientName})
			}
			return errors.Join(errors.New("it is still there"), err)
		})
		if err != nil {
			return err
		}
	}
	return consul.Start(p.cluster)
}

// replay performs a step that Consul has performed, and returns an error if the result differs.
func (p *player) replay(s step) error {
	r, err := p.perform(s)
	if err != nil {
		return err
	}
	p.view = p.view.with(s.Changes)
	err = p.compareAtOnce(s, r)
	if err == nil && (r.atOnce == nil || len(s.Pending) > 0) {
		err = p.awaitView(s)
	}
	if p.isLate(s) {
		return errors.Join(errLate, err)
	}
	return err
}

// compareAtOnce compares a result with what Consul has answered, and with the facts that a call must have changed when it returns.
func (p *player) compareAtOnce(s step, r result) error {
	if faults := p.judge.Faults(s.Call, object{"answer": s.Answer}, object{"answer": r.answer}); faults != nil {
		return errors.New(faults[0].String())
	}
	return p.compareViews(s, "at once", r.atOnce, s.isLater)
}

func (p *player) compareViews(s step, when string, views map[string]view, ignore func(key string) bool) error {
	var errs []error
	for name, got := range views {
		want := p.view.without(func(key string) bool { return ignore(key) || name == serverName && strings.HasPrefix(key, inAgent) })
		for _, d := range p.judge.Faults(cmp.Or(s.Call, s.Kind), want, got.without(ignore)) {
			errs = append(errs, fmt.Errorf("%s, the %s of %s shows %s = %s, want %s", when, name, p.program, d.Where, d.Lictor, d.Consul))
		}
	}
	return errors.Join(errs...)
}

// awaitView waits until both agents show all that Consul has shown.
func (p *player) awaitView(s step) error {
	isNoLocalCheck := func(key string) bool { return !strings.HasPrefix(key, inAgent+checks) }
	return p.await(s, func() error {
		local, err := p.client.readChecks()
		if err = cmp.Or(err, p.compareViews(s, "in the end", map[string]view{clientName: local}, isNoLocalCheck)); err != nil {
			return err
		}
		views, err := p.readViews()
		if err != nil {
			return err
		}
		return p.compareViews(s, "in the end", views, func(string) bool { return false })
	})
}

// await is harness.Poll, but gives up sooner: at the deadline of the step, or after maxLooks.
func (p *player) await(s step, ok func() error) (last error) {
	looks := 0
	err := harness.Poll("the agents to settle", func() error {
		last, looks = ok(), looks+1
		if p.isLate(s) || looks == maxLooks {
			return nil
		}
		return last
	})
	return cmp.Or(err, last)
}
