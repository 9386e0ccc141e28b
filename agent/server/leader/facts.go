package leader

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/telemetry/health"
)

// facts returns the view as the input for the rules of package health.
func (view serverView) facts() health.View {
	v := health.View{Self: view.selfFacts(), Others: view.serverFacts(), Elections: len(view.elections.recent())}
	v.LiveServers, v.BootstrapExpect = view.expectedServers()
	if v.Self.Leads {
		n := view.cfg.Raft
		v.Writes = health.Writes{
			Ready: n.ReadyForConsistentReads(), Stall: n.WriteStall(), Slow: n.SlowWrites(),
			DisksFull: view.DiskPressure() != storage.PressureNone, LowDisks: view.votersLowOnDisk(),
		}
		v.KeptOut, v.OtherCluster = view.outsideServers()
		v.Records.Lost = new(view.state().Lost().Losses)
	}
	view.cfg.AddFacts(&v)
	return v
}

func (view serverView) selfFacts() health.Self {
	n := view.cfg.Raft
	self := health.Self{
		Name: view.cfg.Node, Leads: n.IsLeader(), HasNoConfig: len(view.peers) == 0, Behind: view.staysBehind(),
		DiskErr: n.DiskFault(), DiskFull: n.DiskPressure() == storage.PressureCritical, DiskLow: n.DiskRunsLow(),
	}
	member := view.member(view.cfg.NodeID)
	_, leaderID := n.Leader()
	for _, p := range view.peers {
		id, isVoter := string(p.ID), p.Suffrage == raft.Voter
		if id == view.cfg.NodeID {
			self.Addr, self.Voter = string(p.Address), isVoter
			continue
		}
		if id == leaderID {
			self.Leader = view.nameOf(p)
		}
		if isVoter && string(p.Address) == member.RPCAddr.String() {
			self.FormerID = id
		}
	}
	if r := view.reach.result(); r.wasLowFor(blockedAfter) {
		self.GossipPort, self.GossipMisses = member.Port, r.silent
	}
	return self
}

func (view serverView) serverFacts() (list []health.Server) {
	followers := view.cfg.Raft.Followers()
	for _, p := range view.others() {
		poll, member := view.polls[p.ID], view.member(string(p.ID))
		s := health.Server{
			Name: view.nameOf(p), Addr: string(p.Address), Voter: p.Suffrage == raft.Voter,
			InGossip: member.Alive(), FailedInGossip: member.Status == serf.StatusFailed, PollErr: poll.err,
		}
		if !poll.silent() {
			s.Leads, s.HasData, s.DiskFull = isFromLeader(poll.stats), poll.stats.LastIndex > 0, poll.pressure() == storage.PressureCritical
			s.Reported = slices.Concat(poll.stats.Problems, poll.stats.Notices)
		}
		if i := slices.IndexFunc(followers, func(f consensus.Follower) bool { return f.ID == string(p.ID) }); i >= 0 {
			f := followers[i]
			s.Heard, s.Silent, s.Behind, s.AppendErr = f.Heard, f.Silent, f.Behind, f.Err
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b health.Server) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// outsideServers returns the live servers that this leader has not added: those that it cannot add, and those of another cluster.
func (view serverView) outsideServers() (keptOut []health.KeptOut, foreign []string) {
	foreign = members.OtherServers(view.cfg.LAN.ServerMembers(), view.state().Identity(nil))
	for _, s := range view.members {
		result, _ := view.addErrors.Load(s.Name)
		switch err, failed := result.(error); {
		case !failed || !s.Alive() || view.inCluster(s.ID) || view.isForeign(s):
		case errors.Is(err, errOtherCluster): // its tags do not show that
			foreign = append(foreign, s.Name)
		default:
			keptOut = append(keptOut, health.KeptOut{Name: s.Name, Err: err, Unfit: isUnfitServer(err)})
		}
	}
	slices.Sort(foreign)
	return keptOut, foreign
}

// ownLagLimit is how long a server must see itself behind before it reports that.
const ownLagLimit = 2 * time.Second

// staysBehind reports whether this server is behind the leader, and has been so for a while. Two conditions must hold. The
// state of the server must be at least health.BehindLimit old. And every call of staysBehind during the last ownLagLimit must have
// seen that, because the state can be very old for a moment after a start or an election.
func (l *Leader) staysBehind() bool {
	if !l.cfg.Raft.Behind() || l.cfg.Raft.Age() < health.BehindLimit {
		l.behindSince.Store(nil)
		return false
	}
	l.behindSince.CompareAndSwap(nil, new(time.Now()))
	since := l.behindSince.Load()
	return since != nil && time.Since(*since) >= ownLagLimit
}
