package secureplan

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/text/shell"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file is about the other datacenters: which exist, which step they have reached, and which CAs they have. The leader polls them
// with FollowDatacenters, caches their answers, and copies the result into the plan.

// Datacenters returns the names of all other known datacenters, even if none of their servers is alive.
func (s *Store) Datacenters() []string {
	_, all := s.refreshDatacenters()
	return all
}

// GossipDatacenters returns the other datacenters in the WAN pool, which have the same gossip keys as this datacenter. A
// datacenter that is linked only by a network area shares no keys.
func (s *Store) GossipDatacenters() []string {
	inWAN, _ := s.refreshDatacenters()
	return inWAN
}

// refreshDatacenters updates the known datacenters from gossip, and returns their names.
func (s *Store) refreshDatacenters() (inWAN, all []string) {
	_, plan := s.cfg.State().SecurePlan(nil)
	poolMembers := func() (wan, areas []serf.Member) {
		for _, p := range s.cfg.Remote() {
			if p == s.cfg.WAN {
				wan = p.Members()
			} else {
				areas = append(areas, p.Members()...)
			}
		}
		return wan, areas
	}
	excepted := func(dc string) bool { return plan != nil && plan.Excepts(dc) }
	return s.seen.refresh(poolMembers, excepted, time.Now())
}

// SaveDatacenters saves the names of the other datacenters to disk. Every server calls it regularly.
func (s *Store) SaveDatacenters() {
	s.refreshDatacenters()
	err := s.seen.save()
	if err != nil && !s.saveFailed {
		s.log.Warn("could not record which other datacenters there are. "+
			"After a restart, changes of the gossip key and of the CA may not wait for them; will try again", "error", err)
	}
	s.saveFailed = err != nil
}

// ExplainNoAnswer says why another datacenter could not be asked.
func (s *Store) ExplainNoAnswer(dc string, err error) string {
	if members.AwaitsTakeover(err) {
		return members.NotTakenOver
	}
	why := "it could not be queried: " + err.Error()
	if last := s.seen.lastSeen(dc); errors.Is(err, wire.ErrNoPath) && !last.IsZero() {
		why += fmt.Sprintf(". Its servers were last seen on %s, and this datacenter waits for them until %s",
			last.UTC().Format(time.RFC3339), last.Add(s.cfg.ForgetAfter).UTC().Format(time.RFC3339))
		if _, plan := s.cfg.State().SecurePlan(nil); plan.HasStep() {
			why += ". If it will not come back: lictor secure -except=" + shell.Word(dc)
		}
	}
	return why
}

// RemoteTimeout limits the time for the answer of another datacenter.
const RemoteTimeout = 5 * time.Second

// SetTarget tells another datacenter the target in req: the encryption step that it should reach.
func (s *Store) SetTarget(ctx context.Context, dc string, req *wire.SecureSetRequest) error {
	ctx, cancel := context.WithTimeout(ctx, RemoteTimeout)
	defer cancel()
	forward := *req
	forward.Datacenter, forward.Forwarded, forward.Origin = dc, true, s.cfg.Datacenter
	options := rpcroute.CallOptions{Datacenter: dc, FailFast: true}
	return s.cfg.Access.CallRemote(ctx, wire.MethodSecureSet, &forward, &wire.SecureSetReply{}, options)
}

// FollowDatacenters polls the other datacenters, unless the last poll is younger than interval. If their CAs have changed, it writes them
// into the plan. Only the leader's loop may call it.
func (s *Store) FollowDatacenters(ctx context.Context, plan *wire.SecurePlan, interval time.Duration) error {
	if time.Since(s.polledAt) > interval {
		s.pollDatacenters(ctx, plan)
		s.polledAt = time.Now()
	}
	for _, dc := range s.DatacenterStates(plan) {
		hasSameCAs := func(d wire.SecureDatacenter) bool { return d.Name == dc.Name && d.CAs == dc.CAs }
		if dc.CAs != "" && !slices.ContainsFunc(plan.Datacenters, hasSameCAs) {
			return s.UpdateDatacenters(ctx)
		}
	}
	return nil
}

// UpdateDatacenters writes the latest known state of the other datacenters into the plan.
func (s *Store) UpdateDatacenters(ctx context.Context) error {
	return s.Change(ctx, func(p *wire.SecurePlan) error {
		p.Datacenters = s.DatacentersForPlan(p)
		return nil
	})
}

// DatacentersForPlan returns the new value for plan.Datacenters: the result of DatacenterStates, plus the datacenters in the plan that have left
// or have not been seen for ForgetAfter. These stay because their servers could not come back without their CAs in the plan. To remove such a
// datacenter and its CAs, an operator names it in lictor secure -except.
func (s *Store) DatacentersForPlan(plan *wire.SecurePlan) []wire.SecureDatacenter {
	list := s.DatacenterStates(plan)
	for _, dc := range plan.Datacenters {
		known := slices.ContainsFunc(list, func(d wire.SecureDatacenter) bool { return d.Name == dc.Name })
		if !known && !plan.Excepts(dc.Name) {
			list = append(list, dc)
		}
	}
	return list
}

// LastProgress returns the last answer of another datacenter, or nil.
func (s *Store) LastProgress(dc string) *wire.SecureProgress {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.answers[dc]
}

// ForgetProgress forgets the last answer of another datacenter.
func (s *Store) ForgetProgress(dc string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.answers, dc)
}

// DatacenterStates returns the other datacenters, each with the state from its latest answer, or else from the plan.
func (s *Store) DatacenterStates(plan *wire.SecurePlan) []wire.SecureDatacenter {
	var list []wire.SecureDatacenter
	for _, name := range s.Datacenters() {
		dc := wire.SecureDatacenter{Name: name, Lowest: wire.SecurePlain, Highest: wire.SecurePlain}
		if i := slices.IndexFunc(plan.Datacenters, func(d wire.SecureDatacenter) bool { return d.Name == name }); i >= 0 {
			dc = plan.Datacenters[i]
		}
		if p := s.LastProgress(name); p != nil && p.Error == "" {
			dc.CAs = p.CAs
			dc.Lowest, dc.Highest = p.Range()
		}
		list = append(list, dc)
	}
	return list
}

// pollDatacenters polls the other datacenters for their progress, and caches the answers. It sends the target again to a datacenter that
// lacks it, because that datacenter may have been unreachable before. Only the datacenter in which the change began does that, and
// only while the encryption is being raised, not lowered.
func (s *Store) pollDatacenters(ctx context.Context, plan *wire.SecurePlan) {
	var asked sync.WaitGroup
	for _, dc := range s.Datacenters() {
		asked.Go(func() {
			progress := s.FetchProgress(ctx, dc)
			s.mu.Lock()
			s.answers[dc] = progress
			s.mu.Unlock()
			isOrigin := plan.Origin == s.cfg.Datacenter
			hasTarget := progress.Plan != nil && progress.Plan.Target >= plan.Target
			if progress.Error != "" || plan.Lowering || !isOrigin || hasTarget {
				return
			}
			err := s.SetTarget(ctx, dc, &wire.SecureSetRequest{Target: plan.Target, Except: plan.Except})
			if err != nil && ctx.Err() == nil {
				s.log.Warn("could not send the encryption target to another datacenter; will try again",
					"datacenter", dc, "error", err)
			}
		})
	}
	asked.Wait()
}

// FetchProgress asks another datacenter for its progress. A failure is in the Error field of the result.
func (s *Store) FetchProgress(ctx context.Context, dc string) *wire.SecureProgress {
	ctx, cancel := context.WithTimeout(ctx, RemoteTimeout)
	defer cancel()
	var reply wire.SecureStatus
	req := &wire.SecureStatusRequest{Datacenter: dc, LocalOnly: true, Forwarded: true}
	err := s.cfg.Router.Call(ctx, wire.MethodSecureStatus, req, &reply, rpcroute.CallOptions{Datacenter: dc, FailFast: true})
	if err == nil && !isOnlyAbout(&reply, dc) {
		err = errors.New("a different datacenter responded")
	}
	if err != nil {
		return &wire.SecureProgress{Datacenter: dc, Error: err.Error()}
	}
	return &reply.Datacenters[0]
}

func isOnlyAbout(status *wire.SecureStatus, dc string) bool {
	return len(status.Datacenters) == 1 && status.Datacenters[0].Datacenter == dc
}

// LocalCAs returns the CAs of this datacenter, in PEM.
func (s *Store) LocalCAs() (cas string) {
	_, roots := s.cfg.State().CARoots(nil)
	for _, r := range roots {
		cas += r.RootCert
	}
	return cas
}

// KnowsLocalCAs reports whether the plan of another datacenter had the CAs of this datacenter at its last answer. If so, the servers
// there trust these CAs.
func (s *Store) KnowsLocalCAs(dc string) bool {
	answer, cas := s.LastProgress(dc), s.LocalCAs()
	isLocal := func(d wire.SecureDatacenter) bool { return d.Name == s.cfg.Datacenter && d.CAs == cas }
	return answer != nil && answer.Plan != nil && slices.ContainsFunc(answer.Plan.Datacenters, isLocal)
}

// RemoteMembers returns the members of all pools that have servers of other datacenters. A server may be in several.
func (s *Store) RemoteMembers() (all []serf.Member) {
	for _, p := range s.cfg.Remote() {
		all = append(all, p.Members()...)
	}
	return all
}

// LiveServers returns how many servers of another datacenter are alive in gossip.
func (s *Store) LiveServers(dc string) (n int) {
	for _, server := range members.Servers(members.Live(s.RemoteMembers())) {
		if wire.SameName(server.Datacenter, dc) {
			n++
		}
	}
	return n
}
