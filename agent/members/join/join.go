// Package join implements retry_join and retry_join_wan. It also tells a new server how far the joining has come, because the server
// must not create a cluster while another one may exist at an address that it has not reached.
package join

import (
	"context"
	"sync/atomic"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/sleep"
)

// Config configures a Joiner.
type Config struct {
	Datacenter string
	LAN, WAN   gossip.RetryOptions // the Joiner sets Check and Again of LAN
	// AwaitsAll is set on a server with retry_join that does not create a cluster itself: see AwaitsAddress.
	AwaitsAll bool
	// NeedsAnswer means that a round counts for HasTried only if an address has answered.
	NeedsAnswer bool
	// Check gets the failures of each round in the LAN pool. It returns an error if more rounds cannot help.
	Check   func(failed []gossip.AddrError) error
	Changed func() // is called when the result of AwaitsAddress has changed
}

// Joiner joins the pools of one agent. It is safe for concurrent use.
type Joiner struct {
	cfg       Config
	tried     atomic.Bool   // see HasTried
	joinedAll atomic.Bool   // see HasJoinedAll
	again     chan struct{} // starts a round in the LAN pool
}

// New returns a Joiner. It starts nothing.
func New(cfg Config) *Joiner { return &Joiner{cfg: cfg, again: make(chan struct{}, 1)} }

// StayInLAN joins the LAN pool, and joins it again whenever lacksServers returns true. It returns at once if there are no addresses.
func (j *Joiner) StayInLAN(ctx context.Context, lan *gossip.Pool, lacksServers func() bool) error {
	o := j.cfg.LAN
	o.Check, o.Again = j.checkRound, j.again
	return stayJoined(ctx, lan, o, lacksServers)
}

// StayInWAN is like StayInLAN, for the WAN pool.
func (j *Joiner) StayInWAN(ctx context.Context, wan *gossip.Pool) error {
	return stayJoined(ctx, wan, j.cfg.WAN, func() bool { return j.lacksRemoteServers(wan) })
}

func stayJoined(ctx context.Context, pool *gossip.Pool, o gossip.RetryOptions, lacksServers func() bool) error {
	if len(o.Addrs) == 0 && o.Find == nil {
		return nil
	}
	return pool.StayJoined(ctx, o, lacksServers)
}

// checkRound takes the result of one round of retry_join. It returns an error if more rounds cannot help.
func (j *Joiner) checkRound(answered int, failed []gossip.AddrError) error {
	if err := j.cfg.Check(failed); err != nil {
		return err
	}
	awaitedBefore := j.AwaitsAddress()
	j.joinedAll.Store(len(failed) == 0)
	if j.AwaitsAddress() != awaitedBefore {
		j.cfg.Changed()
	}
	if answered > 0 || !j.cfg.NeedsAnswer {
		j.tried.Store(true)
	}
	return nil
}

// HasTried reports whether each address of retry_join was tried.
func (j *Joiner) HasTried() bool { return j.tried.Load() }

// HasJoinedAll reports whether each address of retry_join has answered in the latest round.
func (j *Joiner) HasJoinedAll() bool { return j.joinedAll.Load() }

// AwaitsAddress reports whether this is a server without bootstrap_expect, and an address of its retry_join has not answered.
func (j *Joiner) AwaitsAddress() bool { return j.cfg.AwaitsAll && !j.HasJoinedAll() }

// RetryMissing starts a round at once, if an address of retry_join has not answered.
func (j *Joiner) RetryMissing() {
	if !j.HasJoinedAll() {
		sleep.Wake(j.again)
	}
}

// lacksRemoteServers reports whether the WAN pool has no other datacenter, or one without a live server.
func (j *Joiner) lacksRemoteServers(wan *gossip.Pool) bool {
	isUp := map[string]bool{} // by datacenter
	for _, s := range members.Servers(wan.ServerMembers()) {
		isUp[s.Datacenter] = isUp[s.Datacenter] || s.Alive()
	}
	delete(isUp, j.cfg.Datacenter)
	for _, up := range isUp {
		if !up {
			return true
		}
	}
	return len(isUp) == 0
}
