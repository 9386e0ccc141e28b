package checkup

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl/tokens"
	"lictor/agent/members"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/health"
	"lictor/gossip"
	"lictor/internal/sleep"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// Examiner looks at the parts of the agent in rounds, and records the results in its Checkup. The exported fields are required, except WAN.
type Examiner struct {
	*Checkup
	Datacenter  string
	Server      bool
	LAN, WAN    *gossip.Pool
	Router      *rpcroute.Router
	TLS         *tlsutil.Configurator
	Registry    *registry.Registry
	Tokens      *tokens.Checker
	CheckTokens chan<- struct{} // a signal makes Tokens check again
	Faults      func() []wire.EncryptionTrouble
	WasRevoked  func(node string) bool
	ServesHTTPS func() bool
	Renewal     func() error // returns an error while the renewal of the agent's certificate is overdue
	// OtherCluster returns an error while all live servers in gossip belong to another cluster than this client agent.
	OtherCluster func() error
	Changed      func() // is called when the result of Announced has changed

	// Only Examine uses these fields.
	announcement    health.Announcement
	tokensCheckedAt time.Time
}

// Examine is one round.
func (c *Examiner) Examine() {
	now := time.Now()
	next := roundResult{refusals: c.refusals()}
	var isolation error
	if i := slices.IndexFunc(next.refusals, health.Refusal.Isolates); i >= 0 {
		isolation = errors.New(next.refusals[i].Reason)
	}
	c.symptoms.Set(health.Refused, now, isolation)
	c.symptoms.Set(health.Unsynced, now, c.Registry.Refusal())
	c.examineTokens(now)
	c.examineCertificates(now)
	c.symptoms.Set(health.Overdue, now, c.Renewal())
	if !c.Server { // the leader polls a server
		c.symptoms.Set(health.OtherCluster, now, c.OtherCluster())
		var announcers []health.Agent
		own := c.symptoms.At(now)
		if len(own) > 0 {
			announcers = members.WithSymptoms(c.LAN.FlaggedMembers())
		}
		next.announced = c.announcement.Next(own, announcers, c.LAN.NumAlive(), rand.Float64())
	}
	tagChanges := !slices.Equal(next.announced, c.result().announced)
	c.last.Store(&next)
	if tagChanges {
		c.Changed()
	}
	c.Problems() // so that the history sees each beginning and end
}

func (c *Examiner) refusals() (list []health.Refusal) {
	for _, t := range c.Faults() {
		r, named := health.Refusal{EncryptionTrouble: t}, c.LAN.MembersNamed(t.Node)
		if c.WAN != nil {
			named = append(named, c.WAN.MembersNamed(t.Node)...)
		}
		for _, m := range named {
			tags := members.ParseTags(m.Tags)
			r.Alive, r.Failed = r.Alive || m.Status == serf.StatusAlive, r.Failed || m.Status == serf.StatusFailed
			r.SaysItWorks = tags.Build == version.Tag() && !tags.HasSymptom(health.Refused) && !tags.HasSymptom(health.Disconnected)
		}
		if isOneAgainstOne := c.Server && len(c.Router.Servers(c.Datacenter)) < 2; isOneAgainstOne && r.Isolates() {
			r.Apart = false // the other server may be at fault
		}
		if isEvicted := !r.Alive && t.Node != "" && c.WasRevoked(t.Node); !isEvicted {
			list = append(list, r)
		}
	}
	return list
}

// pausePerAgent spreads the calls with which agents examine themselves. All of them together make at most 100 calls a second.
const pausePerAgent = 10 * time.Millisecond

// Pause returns how long this agent waits between two such calls.
func (c *Examiner) Pause(atLeast time.Duration) time.Duration {
	return max(atLeast, time.Duration(c.LAN.NumAlive())*pausePerAgent)
}

const (
	// tokenRecheck is the pause between two checks of tokens that may be invalid. It is so short that a second check precedes the symptom.
	tokenRecheck = 3 * time.Second
	// routineFactor is how much longer the pause is otherwise.
	routineFactor = 5
)

func (c *Examiner) examineTokens(now time.Time) {
	dead := c.Tokens.Err()
	c.symptoms.Set(health.DeadToken, now, dead)
	pause := c.Pause(tokenRecheck)
	if isSuspect := dead != nil || c.metUnknownToken.Load(); !isSuspect {
		pause *= routineFactor
	}
	if now.Sub(c.tokensCheckedAt) >= pause {
		c.metUnknownToken.Store(false)
		c.tokensCheckedAt = now
		sleep.Wake(c.CheckTokens)
	}
}

// examineCertificates reports the first certificate or CA that has expired, and the first that expires soon. The last days of the
// cluster's CA are a symptom of their own, because the whole cluster stops with that CA.
func (c *Examiner) examineCertificates(now time.Time) {
	var expired, expiring, caExpiring error
	servesHTTPS := c.ServesHTTPS()
	for _, e := range slices.Backward(c.TLS.OwnExpiries()) {
		switch inUse := e.Kind != "https" || servesHTTPS; {
		case inUse && now.After(e.NotAfter):
			expired = expiryError(e)
		case e.IsClusterCA && e.NotAfter.Sub(now) < c.TLS.Thresholds().Critical():
			caExpiring = expiryError(e)
		case inUse && !e.Issued && e.NotAfter.Sub(now) < c.TLS.Thresholds().Soon():
			expiring = expiryError(e)
		}
	}
	c.symptoms.Set(health.Expired, now, expired)
	c.symptoms.Set(health.Expiring, now, expiring)
	c.symptoms.Set(health.CAExpiring, now, caExpiring)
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
