package access

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file asks all agents what they will write later, for one report (see package acl/guard/needs). The answers are not stored, so the report
// is as good after a restart or an election as before, and a need disappears from it as soon as its token permits it.

const (
	// In a pool of more than needsAtOnce agents, the answers are spread over needsSpacing for each agent: 5 seconds for 5,000 agents.
	needsAtOnce  = 128
	needsSpacing = time.Millisecond
	// The query is sent up to needsTries times. Each try waits for the spread, and then for needsPause.
	needsTries = 3
	needsPause = time.Second
)

// needsRound collects the answers for one report.
type needsRound struct {
	report   *acl.Report
	complete chan struct{} // closed when awaited becomes empty

	mu       sync.Mutex
	awaited  map[string]bool // the agents that can answer, and have not
	sessions map[string]bool // the sessions whose token no agent has named
}

// gatherNeeds adds the decisions about the needs of all agents to report. It returns the agents that did not answer, and the number of
// sessions that are in no answer.
func (e *ACLSystem) gatherNeeds(ctx context.Context, report *acl.Report) (missing []string, unknownSessions int) {
	r := &needsRound{report: report, complete: make(chan struct{}), awaited: map[string]bool{}, sessions: map[string]bool{}}
	for _, m := range e.cfg.Lookup.Members() {
		switch {
		case m.Status == serf.StatusAlive && members.Parse(m).IsLictor():
			r.awaited[m.Name] = true
		case m.Status == serf.StatusAlive || m.Status == serf.StatusFailed:
			missing = append(missing, m.Name)
		}
	}
	_, sessions := e.cfg.State().SessionList(nil)
	for _, s := range sessions {
		r.sessions[s.ID] = true
	}
	question := wire.ACLNeedsQuestion{Round: call.NewID(), Server: e.cfg.Settings.Node}
	e.needsRounds.Store(question.Round, r)
	defer e.needsRounds.Delete(question.Round)
	for range needsTries {
		if !e.askForNeeds(ctx, r, question) {
			break
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.sessions {
		if _, s := e.cfg.State().SessionGet(nil, id); s != nil {
			unknownSessions++
		}
	}
	missing = slices.AppendSeq(missing, maps.Keys(r.awaited))
	slices.Sort(missing)
	return missing, unknownSessions
}

// askForNeeds sends the query once, and waits for the answers. It reports whether another try may bring more.
func (e *ACLSystem) askForNeeds(ctx context.Context, r *needsRound, question wire.ACLNeedsQuestion) bool {
	r.mu.Lock()
	if n := len(r.awaited); n > needsAtOnce {
		question.Spread = time.Duration(n) * needsSpacing
	}
	r.mu.Unlock()
	payload, err := json.Marshal(question)
	if err == nil {
		err = e.cfg.Query(wire.ACLNeedsQuery, payload)
	}
	if err != nil {
		e.log.Warn("could not ask the agents which permissions they need", "error", err)
		return false
	}
	select {
	case <-r.complete:
	case <-ctx.Done():
	case <-time.After(question.Spread + needsPause):
		return true
	}
	return false
}

// AddNeeds adds the answer of an agent to the report that waits for it, if there is one. judge checks the needs, and passes each decision
// to observe.
func (e *ACLSystem) AddNeeds(req *wire.ACLNeedsRequest, judge func(observe func(*acl.Caller, acl.Permission, bool)) error) error {
	found, ok := e.needsRounds.Load(req.Round)
	if !ok {
		return nil
	}
	r := found.(*needsRound)
	if err := judge(func(c *acl.Caller, p acl.Permission, allowed bool) { r.report.Add(c.Use(p, allowed)) }); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, need := range req.Needs {
		if need.Key == "" {
			delete(r.sessions, need.Session)
		}
	}
	if r.awaited[req.Node] {
		if delete(r.awaited, req.Node); len(r.awaited) == 0 {
			close(r.complete)
		}
	}
	return nil
}

// Node returns the name of this server.
func (e *ACLSystem) Node() string { return e.cfg.Settings.Node }
