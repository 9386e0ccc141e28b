package agent

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/httpapi/sockets"
	"lictor/agent/members"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// checkup collects what this agent observes about itself, for the rules of package health.
type checkup struct {
	a        *Agent
	symptoms health.Symptoms
	history  health.History
	last     atomic.Pointer[checkupResult]

	unansweredSince atomic.Pointer[time.Time] // nil if a server has answered the last call; see checkup_servers.go
	metUnknownToken atomic.Bool               // a call has failed for an unknown token, which may be one of this agent's

	// Only examine uses these fields.
	announcement    health.Announcement
	tokensCheckedAt time.Time
}

type checkupResult struct {
	refusals  []health.Refusal
	announced []health.Symptom
}

func (c *checkup) result() checkupResult {
	if last := c.last.Load(); last != nil {
		return *last
	}
	return checkupResult{}
}

// problems returns the problems of this agent, and of the peers that it cannot talk to.
func (c *checkup) problems() wire.Problems {
	now := time.Now()
	self := health.Agent{Name: c.a.cfg.Load().Node.Name, Symptoms: c.symptoms.At(now), Refusals: c.result().refusals}
	return c.history.Date(self.Problems(), now)
}

// note records that this agent has failed a request. err may be nil.
func (c *checkup) note(symptom health.Symptom, err error) {
	c.symptoms.Occurred(symptom, time.Now(), err)
}

// noteLimit records that a rate limit has refused a call. The calls of "lictor health" do not count: an operator who watches would keep
// the problem alive.
func (c *checkup) noteLimit(limit health.Symptom, method string) {
	if method != wire.MethodHealthServers && method != wire.MethodHealthFailing {
		c.note(limit, nil)
	}
}

// noteFailedCall examines the error of a call to the servers.
func (c *checkup) noteFailedCall(method string, err error) {
	switch {
	case errors.Is(err, wire.ErrACLNotFound):
		c.metUnknownToken.Store(true)
	case errors.Is(err, wire.ErrRateLimited) && !isRemote(err):
		c.noteLimit(health.RateLimit, method)
	}
}

func isRemote(err error) bool {
	_, ok := errors.AsType[rpc.RemoteError](err)
	return ok
}

// examine is one round.
func (c *checkup) examine() {
	a, now := c.a, time.Now()
	next := checkupResult{refusals: c.refusals()}
	var isolation error
	if i := slices.IndexFunc(next.refusals, health.Refusal.Isolates); i >= 0 {
		isolation = errors.New(next.refusals[i].Reason)
	}
	c.symptoms.Set(health.Refused, now, isolation)
	c.symptoms.Set(health.Unsynced, now, a.registry.Refusal())
	c.examineTokens(now)
	c.examineCertificates(now)
	if !a.cfg.Load().Node.Server { // the leader polls a server
		var announcers []health.Agent
		own := c.symptoms.At(now)
		if len(own) > 0 {
			announcers = members.WithSymptoms(a.lan.FlaggedMembers())
		}
		next.announced = c.announcement.Next(own, announcers, a.lan.NumAlive(), rand.Float64())
	}
	tagChanges := !slices.Equal(next.announced, c.result().announced)
	c.last.Store(&next)
	if tagChanges {
		a.announcer.retagSoon()
	}
	c.problems() // so that the history sees each beginning and end
}

func (c *checkup) refusals() (list []health.Refusal) {
	node := c.a.cfg.Load().Node
	for _, t := range c.a.encryptionParts().Faults() {
		r, named := health.Refusal{EncryptionTrouble: t}, c.a.lan.MembersNamed(t.Node)
		if c.a.wan != nil {
			named = append(named, c.a.wan.MembersNamed(t.Node)...)
		}
		for _, m := range named {
			tags := members.ParseTags(m.Tags)
			r.Alive, r.Failed = r.Alive || m.Status == serf.StatusAlive, r.Failed || m.Status == serf.StatusFailed
			r.SaysItWorks = tags.Build == version.Tag() && !tags.HasSymptom(health.Refused) && !tags.HasSymptom(health.Disconnected)
		}
		if isOneAgainstOne := node.Server && len(c.a.router.Servers(node.Datacenter)) < 2; isOneAgainstOne && r.Isolates() {
			r.Apart = false // the other server may be at fault
		}
		if isEvicted := !r.Alive && t.Node != "" && c.a.reports.WasRevoked(t.Node); !isEvicted {
			list = append(list, r)
		}
	}
	return list
}

// pausePerAgent spreads the calls with which agents examine themselves. All of them together make at most 100 calls a second.
const pausePerAgent = 10 * time.Millisecond

// pause returns how long this agent waits between two such calls.
func (c *checkup) pause(atLeast time.Duration) time.Duration {
	return max(atLeast, time.Duration(c.a.lan.NumAlive())*pausePerAgent)
}

const (
	// tokenRecheck is the pause between two checks of tokens that are in doubt. It is so short that a second check precedes the symptom.
	tokenRecheck = 3 * time.Second
	// routineFactor is how much longer the pause is otherwise.
	routineFactor = 5
)

func (c *checkup) examineTokens(now time.Time) {
	dead := c.a.access.checker.Err()
	c.symptoms.Set(health.DeadToken, now, dead)
	pause := c.pause(tokenRecheck)
	if inDoubt := dead != nil || c.metUnknownToken.Load(); !inDoubt {
		pause *= routineFactor
	}
	if now.Sub(c.tokensCheckedAt) >= pause {
		c.metUnknownToken.Store(false)
		c.tokensCheckedAt = now
		sleep.Wake(c.a.access.changed)
	}
}

// examineCertificates reports the first certificate or CA that has expired, and the first that expires soon.
func (c *checkup) examineCertificates(now time.Time) {
	var expired, expiring error
	servesHTTPS := c.a.listeners.Has(sockets.HTTPS)
	for _, e := range slices.Backward(c.a.tls.OwnExpiries()) {
		switch inUse := e.Kind != "https" || servesHTTPS; {
		case inUse && now.After(e.NotAfter):
			expired = expiryError(e)
		case inUse && !e.Issued && e.NotAfter.Sub(now) < c.a.tls.Thresholds().Soon():
			expiring = expiryError(e)
		}
	}
	c.symptoms.Set(health.Expired, now, expired)
	c.symptoms.Set(health.Expiring, now, expiring)
}

func expiryError(e tlsutil.Expiry) error {
	what := "the certificate for " + e.Kind
	if e.Kind == "ca" {
		what = fmt.Sprintf("the CA %.64q", e.LinkName)
	} else if e.Link != tlsutil.LinkOwn {
		what = fmt.Sprintf("%s (%.64q)", e.Link.Of(what), e.LinkName)
	}
	return health.Fixable{Detail: what + " is valid until " + e.NotAfter.UTC().Format(time.RFC3339), Fix: e.Fix}
}
