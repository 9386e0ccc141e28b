package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// addFacts completes the view of package leader with what the other parts of this server know.
func (s *Server) addFacts(v *health.View) {
	v.Found = slices.Concat(s.Verifier.Problems(), s.Trust.Problems())
	if s.cfg.AgentProblems != nil {
		v.Found = append(v.Found, s.cfg.AgentProblems()...)
	}
	if failing := s.failingDatacenters.Load(); failing != nil {
		v.Datacenters = *failing
	}
	var flagged []serf.Member
	if s.cfg.LAN != nil {
		flagged = s.cfg.LAN.FlaggedMembers()
	}
	v.Clients = members.WithSymptoms(flagged)
	if !v.Self.Leads {
		return
	}
	_, plan := s.State().SecurePlan(nil)
	v.Records.Unprotected = members.Unprotected(s.cfg.ServerMembers(), plan)
	v.Records.Backup = s.snapshots.Backups.Problem()
	v.Found = append(v.Found, s.snapshots.Backups.Notices()...)
	v.Replication = s.Access.Replication()
	v.Records.AuditSinks = members.FailingSinks(flagged)
}

// KnownProblems returns the result of the last diagnosis, which is a few seconds old.
func (s *Server) KnownProblems() wire.Problems { return s.Leader.LastDiagnosis() }

// datacenterPause is the time between two rounds of watchDatacenters.
const datacenterPause = 5 * time.Second

// watchDatacenters regularly asks each other datacenter for its leader, until ctx ends. Gossip would take minutes to notice a cut link,
// and says nothing about the RPC port. Every server asks, because every server forwards requests.
func (s *Server) watchDatacenters(ctx context.Context) error {
	var failing []health.Datacenter
	for sleep.Tick(ctx, datacenterPause) {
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

// tryDatacenter makes one attempt, and records its result in dc.
func (s *Server) tryDatacenter(ctx context.Context, dc *health.Datacenter) {
	begun := time.Now()
	err := members.AskForLeader(ctx, s.cfg.Router, dc.Name)
	dc.Outage = dc.After(begun, time.Now(), err)
}
