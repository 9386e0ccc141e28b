// Package secureplan keeps the plan by which a datacenter encrypts (wire.SecurePlan). It writes changes of the plan, and
// knows how far the other datacenters are. What the plan leads to is done by package security, and by package gossipkeys.
package secureplan

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// Config configures a Keeper. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	WAN *gossip.Pool
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []*gossip.Pool
	Access *access.Control
	Memory
}

// Memory says how a server remembers other datacenters when it restarts.
type Memory struct {
	File        string        // "" remembers nothing
	ForgetAfter time.Duration // how long gossip keeps servers of other datacenters that have failed
}

// Keeper keeps the plan. It is safe for concurrent use.
type Keeper struct {
	cfg     Config
	log     hclog.Logger
	calls   *call.Methods
	writing sync.Mutex // held while the plan is changed

	seen    sightings
	unnoted bool // the last NoteDatacenters has failed; only that uses it

	mu      sync.Mutex                      // guards the fields below
	answers map[string]*wire.SecureProgress // the last ones of other datacenters
	news    chan struct{}                   // closed and replaced by Announce
}

// New returns a Keeper. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Keeper {
	k := &Keeper{
		cfg: cfg, log: cfg.Log, calls: calls, answers: map[string]*wire.SecureProgress{}, news: make(chan struct{}),
		seen: sightings{local: cfg.Datacenter, path: cfg.File, forget: cfg.ForgetAfter},
	}
	if err := k.seen.open(cfg.WAN != nil); err != nil {
		k.log.Warn("could not read which other datacenters there are; changes of the gossip key and of the CA may not wait for those that are off", "error", err)
	}
	return k
}

// Reset forgets what other datacenters have answered. A server calls it when it becomes the leader.
func (k *Keeper) Reset() {
	k.mu.Lock()
	clear(k.answers)
	k.mu.Unlock()
	k.Announce()
}

// News returns a channel that is closed by the next Announce.
func (k *Keeper) News() <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.news
}

// Announce wakes those who wait for something that is not in the state, such as an agent that has taken its step.
func (k *Keeper) Announce() {
	k.mu.Lock()
	defer k.mu.Unlock()
	close(k.news)
	k.news = make(chan struct{})
}

// Change replaces the plan by what change makes of it. Only the leader may call it.
func (k *Keeper) Change(ctx context.Context, change func(*wire.SecurePlan) error) error {
	k.writing.Lock()
	defer k.writing.Unlock()
	next := wire.SecurePlan{}
	if _, now := k.cfg.State().SecurePlan(nil); now != nil {
		next = *now
	}
	if err := change(&next); err != nil {
		return err
	}
	done, err := k.calls.WriteAs(ctx, fsm.SecurePlan, &next, "change the encryption of the cluster")
	if err == nil && done != true {
		err = errors.New("another change of the cluster's encryption came first: try again")
	}
	return err
}
