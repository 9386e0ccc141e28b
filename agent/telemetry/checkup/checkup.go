// Package checkup collects what an agent observes about itself, for the rules of package health. The parts of the agent report their
// failures to a Checkup. An Examiner adds what it finds by looking at them.
package checkup

import (
	"errors"
	"sync/atomic"
	"time"

	"lictor/agent/telemetry/health"
	"lictor/internal/limit"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Checkup holds the observations. It is safe for concurrent use.
type Checkup struct {
	node     string
	symptoms health.Symptoms
	history  health.History
	last     atomic.Pointer[roundResult]

	unansweredSince atomic.Pointer[time.Time] // nil if a server has answered the last call; see servers.go
	metUnknownToken atomic.Bool               // a call has failed for an unknown token, which may be one of this agent's
}

// New returns the Checkup of the agent with this node name.
func New(node string) *Checkup { return &Checkup{node: node} }

type roundResult struct {
	refusals  []health.Refusal
	announced []health.Symptom
}

func (c *Checkup) result() roundResult {
	if last := c.last.Load(); last != nil {
		return *last
	}
	return roundResult{}
}

// Announced returns the symptoms that a client agent announces in its gossip tags.
func (c *Checkup) Announced() []health.Symptom { return c.result().announced }

// Problems returns the problems of this agent, and of the peers that it cannot talk to.
func (c *Checkup) Problems() wire.Problems {
	now := time.Now()
	self := health.Agent{Name: c.node, Symptoms: c.symptoms.At(now), Refusals: c.result().refusals}
	return c.history.Date(self.Problems(), now)
}

// Note records that this agent has failed a request. err may be nil.
func (c *Checkup) Note(symptom health.Symptom, err error) {
	c.symptoms.Occurred(symptom, time.Now(), err)
}

// NoteLimit records that a limit has refused something. It is the agent's limit.Reporter.
func (c *Checkup) NoteLimit(name limit.Name, cause error) { c.Note(health.AtLimit(name), cause) }

// NoteRateLimit reports that a rate limit has refused a call. The calls of "lictor health" do not count: an operator who watches would
// keep the problem alive.
func (c *Checkup) NoteRateLimit(name limit.Name, method string) {
	if method != wire.MethodHealthServers && method != wire.MethodHealthFailing {
		limit.Reporter(c.NoteLimit).Refused(name, nil)
	}
}

// NoteReload records the result of the latest reload. waits means that the agent repeats the reload until a server accepts it.
func (c *Checkup) NoteReload(err error, waits bool) {
	current, other := health.ReloadFailed, health.ReloadWaits
	if waits {
		current, other = other, current
	}
	c.symptoms.Set(other, time.Now(), nil)
	c.symptoms.Set(current, time.Now(), err)
}

// NoteUnknownToken records that the servers do not know a token, which may be one of this agent's.
func (c *Checkup) NoteUnknownToken() { c.metUnknownToken.Store(true) }

// NoteFailedCall examines the error of a call to the servers.
func (c *Checkup) NoteFailedCall(method string, err error) {
	switch {
	case errors.Is(err, wire.ErrACLNotFound):
		c.NoteUnknownToken()
	case errors.Is(err, wire.ErrRateLimited) && !isRemote(err):
		c.NoteRateLimit(limit.RPCRate, method)
	}
}

func isRemote(err error) bool {
	_, ok := errors.AsType[rpc.RemoteError](err)
	return ok
}
