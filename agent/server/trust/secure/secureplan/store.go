// Package secureplan keeps a datacenter's encryption plan (wire.SecurePlan). It writes changes of the plan to Raft, and tracks the reports
// of the agents, the progress of the other datacenters, and the agents that are away: those that belong to the cluster, but cannot take
// part in a change now. Packages secure and gossipkeys carry out the plan.
//
// The plan records the current step and the target of "lictor secure", and any change of the gossip key that is in progress. It excepts
// the agents and datacenters that the operator has named in -except: the steps do not wait for those.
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

// Config configures a Store. All fields are required, except WAN, which is nil if federation is off.
type Config struct {
	call.Server
	WAN *gossip.Pool
	// Remote returns the pools that have servers of other datacenters.
	Remote func() []*gossip.Pool
	Access *access.ACLSystem
	// IsInvited reports whether an invitation counts under a plan, which may be nil.
	IsInvited func(*wire.RosterRow, *wire.SecurePlan) bool
	// NamesWithRows returns the names of the roster's members, in lower case.
	NamesWithRows func() map[string]bool
	AutoEncrypt   bool // the servers also issue certificates to clients that are not in the roster
	Memory
}

// Memory configures how a server remembers other datacenters across a restart.
type Memory struct {
	File        string        // if it is "", nothing is saved
	ForgetAfter time.Duration // how long gossip keeps servers of other datacenters that have failed
}

// Store reads and writes the plan. It is safe for concurrent use.
type Store struct {
	cfg     Config
	log     hclog.Logger
	calls   *call.Methods
	writing sync.Mutex // held while the plan is changed

	Reports *Reports // what the agents have told this leader

	seen       knownDatacenters
	saveFailed bool      // the last SaveDatacenters has failed; only SaveDatacenters uses the field
	polledAt   time.Time // when FollowDatacenters has last polled; only the leader's loop uses the field

	mu      sync.Mutex                      // guards the fields below
	answers map[string]*wire.SecureProgress // the latest answer of each other datacenter
}

// New returns a Store. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Store {
	s := &Store{
		cfg: cfg, log: cfg.Log, calls: calls, Reports: newReports(), answers: map[string]*wire.SecureProgress{},
		seen: knownDatacenters{local: cfg.Datacenter, path: cfg.File, forgetAfter: cfg.ForgetAfter},
	}
	if err := s.seen.open(cfg.WAN != nil); err != nil {
		s.log.Warn("could not read which other datacenters there are; "+
			"changes of the gossip key and of the CA may not wait for those that are down", "error", err)
	}
	return s
}

// Reset forgets what agents and other datacenters have answered. A server calls it when it becomes the leader.
func (s *Store) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.answers)
	s.Reports.forget()
	s.polledAt = time.Time{}
}

// IsFollowed reports whether this datacenter follows a plan for its encryption. Without a plan, the operator configures which CAs
// the agents trust.
func (s *Store) IsFollowed() bool {
	_, plan := s.cfg.State().SecurePlan(nil)
	return plan.HasStep()
}

// Change calls change with a shallow copy of the plan, and writes the result to Raft. Only the leader may call it.
func (s *Store) Change(ctx context.Context, change func(*wire.SecurePlan) error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	next := wire.SecurePlan{}
	if _, current := s.cfg.State().SecurePlan(nil); current != nil {
		next = *current
	}
	if err := change(&next); err != nil {
		return err
	}
	result, err := s.calls.WriteAs(ctx, fsm.SecurePlan, &next, "change the encryption of the cluster")
	if wasApplied, _ := result.(bool); err == nil && !wasApplied {
		err = errors.New("the cluster's encryption was changed at the same time: try again")
	}
	return err
}
