package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// addFacts completes the view of package leader with what the other parts of this server know.
func (s *Server) addFacts(v *health.View) {
	v.Found = slices.Concat(s.Verifier.Problems(), s.Security.Problems())
	if s.cfg.AgentProblems != nil {
		v.Found = append(v.Found, s.cfg.AgentProblems()...)
	}
	if failing := s.failingDatacenters.Load(); failing != nil {
		v.Datacenters = *failing
	}
	if !v.Self.Leads {
		return
	}
	_, plan := s.State().SecurePlan(nil)
	v.Records.Unprotected = members.Unprotected(s.cfg.ServerMembers(), plan)
	v.Records.Backup = s.snapshots.Backups.Trouble()
	v.Replication = s.Access.Replication()
	if s.cfg.LAN != nil {
		flagged := s.cfg.LAN.FlaggedMembers()
		v.Clients, v.Records.AuditSinks = members.WithSymptoms(flagged), members.FailingSinks(flagged)
	}
}

// Timing of the calls of watchDatacenters.
const (
	datacenterPause     = 5 * time.Second
	datacenterTimeout   = 5 * time.Second
	datacenterHeadStart = time.Second // after this time, another server of the datacenter is asked too
)

// watchDatacenters regularly asks each other datacenter for its leader, until ctx ends. Gossip would take minutes to notice a cut link,
// and says nothing about the RPC port. Every server asks, because every server forwards requests.
func (s *Server) watchDatacenters(ctx context.Context) error {
	var failing []health.Datacenter
	for sleep.For(ctx, datacenterPause) {
		var all []health.Datacenter
		for _, name := range s.otherDatacenters() {
			dc := health.Datacenter{Name: name}
			if i := slices.IndexFunc(failing, func(old health.Datacenter) bool { return old.Name == name }); i >= 0 {
				dc = failing[i]
			}
			all = append(all, dc)
		}
		var calls sync.WaitGroup
		for i := range all {
			calls.Go(func() { s.tryDatacenter(ctx, &all[i]) })
		}
		calls.Wait()
		failing = slices.DeleteFunc(all, func(dc health.Datacenter) bool { return dc.Err == nil })
		s.failingDatacenters.Store(new(failing))
	}
	return nil
}

// otherDatacenters returns the datacenters that have a server that has not left, sorted.
func (s *Server) otherDatacenters() (names []string) {
	for _, m := range members.Servers(s.allServers()) {
		if m.Datacenter != s.cfg.Datacenter && (m.Alive() || m.Status == serf.StatusFailed) {
			names = append(names, m.Datacenter)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// tryDatacenter makes one call, and records its result in dc.
func (s *Server) tryDatacenter(ctx context.Context, dc *health.Datacenter) {
	ctx, cancel := context.WithTimeout(ctx, datacenterTimeout)
	defer cancel()
	req := &wire.DCSpecificRequest{Datacenter: dc.Name}
	req.AllowStale, req.HeadStart = true, datacenterHeadStart
	begun, leader := time.Now(), ""
	err := s.cfg.Router.Call(ctx, wire.MethodStatusLeader, req, &leader, rpc.CallOptions{Datacenter: dc.Name})
	switch {
	case errors.Is(err, wire.ErrRateLimited): // the call was not made
		return
	case err == nil && leader == "":
		err = wire.ErrNoLeader
	}
	dc.Outage = dc.After(begun, time.Now(), err)
}
