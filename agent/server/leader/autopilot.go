package leader

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

func raftID(id string) raft.ServerID { return raft.ServerID(id) }

// pilot connects the autopilot library with this server.
type pilot struct {
	l     *Leader
	heard atomic.Pointer[map[raft.ServerID]hearing] // of the servers that FetchServerStats has last asked; may be nil
}

// hearing is what has come of asking a server for its state, while this server leads.
type hearing struct {
	stats  *autopilot.ServerStats // its last answer; nil if it has given none
	at     time.Time              // of that answer
	missed int                    // questions since then
}

// silent reports whether the server has not answered three questions in a row. A single answer can be late. Time
// alone says nothing, because the leader may have been held up.
func (h hearing) silent() bool { return h.missed >= 3 }

var _ autopilot.ApplicationIntegration = (*pilot)(nil)

// pilotRaft is Raft for autopilot.
type pilotRaft struct{ *raft.Raft }

// AddVoter gives a vote to a server that is in the cluster. Autopilot decides on what it knew
// some seconds ago. Without this check it could bring back a server that an operator has
// removed since.
func (r pilotRaft) AddVoter(id raft.ServerID, addr raft.ServerAddress, _ uint64, timeout time.Duration) raft.IndexFuture {
	f := r.GetConfiguration()
	if err := f.Error(); err != nil {
		return failedChange{err}
	}
	if !slices.ContainsFunc(f.Configuration().Servers, func(s raft.Server) bool { return s.ID == id }) {
		return failedChange{errRemoved}
	}
	return r.Raft.AddVoter(id, addr, f.Index(), timeout) // only if the servers are still the same
}

var errRemoved = errors.New("the server has been removed from the cluster")

// failedChange is the future of a change that was not made.
type failedChange struct{ err error }

func (c failedChange) Error() error { return c.err }
func (failedChange) Index() uint64  { return 0 }

// seedAutopilot writes the settings from the configuration file if the cluster has none.
// After that, only the API changes them.
func (l *Leader) seedAutopilot(ctx context.Context) error {
	if _, c := l.state().AutopilotConfig(); c != nil {
		return nil
	}
	return l.apply(ctx, fsm.Autopilot, &wire.AutopilotSetConfigRequest{Datacenter: l.cfg.Datacenter, Config: l.cfg.Autopilot})
}

// runAutopilot lets autopilot work until ctx ends.
func (l *Leader) runAutopilot(ctx context.Context) {
	l.autopilot.Start(ctx)
	<-ctx.Done()
	<-l.autopilot.Stop()
	l.pilot.heard.Store(nil)
}

// AutopilotConfig implements autopilot.ApplicationIntegration.
func (p *pilot) AutopilotConfig() *autopilot.Config {
	_, c := p.l.state().AutopilotConfig()
	if c == nil {
		return nil
	}
	return &autopilot.Config{
		CleanupDeadServers: c.CleanupDeadServers, LastContactThreshold: c.LastContactThreshold,
		MaxTrailingLogs: c.MaxTrailingLogs, MinQuorum: c.MinQuorum, ServerStabilizationTime: c.ServerStabilizationTime,
	}
}

// NotifyState implements autopilot.ApplicationIntegration.
func (p *pilot) NotifyState(s *autopilot.State) {
	healthy := float32(0)
	if s.Healthy {
		healthy = 1
	}
	metrics.SetGauge([]string{"autopilot", "failure_tolerance"}, float32(s.FailureTolerance))
	metrics.SetGauge([]string{"autopilot", "healthy"}, healthy)
	p.l.rooms.judge(raftID(p.l.cfg.NodeID), s.Servers)
}

// pilotServer converts a member into autopilot's description of a server.
func pilotServer(s members.Member, leads bool) *autopilot.Server {
	version, _ := strconv.Atoi(s.RaftProtocol)
	status := autopilot.NodeUnknown
	switch s.Status {
	case serf.StatusAlive, serf.StatusLeaving:
		status = autopilot.NodeAlive
	case serf.StatusFailed:
		status = autopilot.NodeFailed
	case serf.StatusLeft:
		status = autopilot.NodeLeft
	}
	return &autopilot.Server{
		ID: raft.ServerID(s.ID), Name: s.Name, Address: raft.ServerAddress(s.RPCAddr.String()),
		NodeStatus: status, Version: s.Release(), RaftVersion: version, IsLeader: leads, NodeType: autopilot.NodeVoter,
		Meta: map[string]string{},
	}
}

// KnownServers implements autopilot.ApplicationIntegration. A server of the cluster that is
// not in gossip counts as alive while it answers. It also counts as alive in the first
// minutes of a leader, because the server may not have joined gossip yet, unless another one has come for it.
func (p *pilot) KnownServers() map[raft.ServerID]*autopilot.Server {
	_, leader := p.l.cfg.Raft.Leader()
	out := map[raft.ServerID]*autopilot.Server{}
	for _, s := range members.Servers(p.l.cfg.LAN.Members()) {
		if s.ID == "" || s.Datacenter != p.l.cfg.Datacenter {
			continue
		}
		if other := out[raft.ServerID(s.ID)]; other != nil && (other.NodeStatus == autopilot.NodeAlive || s.Status == serf.StatusLeft) {
			continue // this is an old name of the same server
		}
		out[raft.ServerID(s.ID)] = pilotServer(s, s.ID == leader)
	}
	since := p.l.since.Load()
	if since == nil {
		return out
	}
	for _, s := range p.l.cfg.Raft.Servers() {
		if out[s.ID] == nil && (time.Since(*since) < p.l.cfg.Times.Forget && !p.isReplaced(s.ID, out) || p.answers(s.ID)) {
			out[s.ID] = &autopilot.Server{
				ID: s.ID, Name: string(s.ID), Address: s.Address, NodeStatus: autopilot.NodeAlive,
				IsLeader: string(s.ID) == leader, NodeType: autopilot.NodeVoter,
			}
		}
	}
	return out
}

// isReplaced reports whether a server that is not in gossip is silent, and one of the known servers has come for it: that
// one has its name, or is new since it was lost.
func (p *pilot) isReplaced(id raft.ServerID, known map[raft.ServerID]*autopilot.Server) bool {
	if !p.hearing(id).silent() {
		return false
	}
	lost := p.l.state().Lost()
	if !hasLost(lost.Servers, string(id)) {
		return p.l.cfg.FSM.TakesNotes() && p.l.state().NodeByID(nil, string(id)) == nil // the catalog has given its name away
	}
	for _, s := range known {
		if s.NodeStatus == autopilot.NodeAlive && !slices.Contains(lost.Voters, string(s.ID)) && p.answers(s.ID) {
			return true
		}
	}
	return false
}

// answers reports whether a server has recently answered FetchServerStats.
func (p *pilot) answers(id raft.ServerID) bool {
	h := p.hearing(id)
	return h.stats != nil && time.Since(h.at) < 10*p.l.cfg.Times.AutopilotHealth
}

func (p *pilot) hearing(id raft.ServerID) hearing {
	if heard := p.heard.Load(); heard != nil {
		return (*heard)[id]
	}
	return hearing{}
}

// never is the last contact of a server that has not heard from a leader, as text.
const never = "never"

// FetchServerStats implements autopilot.ApplicationIntegration. It asks all servers at the
// same time, and returns the answers that arrive before ctx ends. Autopilot goes on with the last answer of the
// others. So that a silent server does not count as healthy, the last contact in that answer grows old.
func (p *pilot) FetchServerStats(ctx context.Context, servers map[raft.ServerID]*autopilot.Server) map[raft.ServerID]*autopilot.ServerStats {
	out, heard := map[raft.ServerID]*autopilot.ServerStats{}, map[raft.ServerID]hearing{}
	var mu sync.Mutex // guards out and heard
	var calls sync.WaitGroup
	for id, s := range servers {
		calls.Go(func() {
			h, stats := p.hearing(id), p.askStats(ctx, s)
			switch h.missed++; {
			case stats != nil:
				h = hearing{stats: stats, at: time.Now()}
			case h.stats != nil && h.silent():
				stats = new(*h.stats)
				stats.LastContact = time.Since(h.at)
			}
			mu.Lock()
			defer mu.Unlock()
			if heard[id] = h; stats != nil {
				out[id] = stats
			}
		})
	}
	calls.Wait()
	p.heard.Store(&heard)
	return out
}

// askStats asks a server for the state of its log and disk. It returns nil if there is no answer.
func (p *pilot) askStats(ctx context.Context, s *autopilot.Server) *autopilot.ServerStats {
	var stats wire.RaftStats
	if string(s.ID) == p.l.cfg.NodeID {
		stats = raftStats(p.l.cfg.Raft)
	} else if err := p.l.cfg.Call(ctx, string(s.Address), wire.MethodStatusRaftStats, &wire.Empty{}, &stats); err != nil {
		if ctx.Err() == nil {
			p.l.log.Debug("could not get the status of a server", "server", s.Name, "error", err)
		}
		return nil
	}
	p.l.rooms.note(s.ID, stats.Room)
	contact, err := time.ParseDuration(stats.LastContact)
	if err != nil { // it is never
		contact = -1
	}
	return &autopilot.ServerStats{LastContact: contact, LastTerm: stats.LastTerm, LastIndex: stats.LastIndex}
}

// RemoveFailedServer implements autopilot.ApplicationIntegration. A server that still answers stays.
func (p *pilot) RemoveFailedServer(s *autopilot.Server) {
	go func() {
		if p.l.place(context.Background(), string(s.ID)) != placeGone {
			p.l.log.Info("not removing a server that has failed as gossip says: it answers", "server", s.Name, "id", s.ID)
			return
		}
		if err := p.l.removeFailed(context.Background(), string(s.ID), s.Name); err != nil {
			p.l.log.Warn("could not remove a failed server, will try again", "server", s.Name, "error", err)
		}
	}()
}

// errNoAutopilot means that autopilot has not checked the servers yet.
var errNoAutopilot = errors.New("autopilot has no state yet: this server has just become leader")

// How long a request waits for the first check of a new leader, and how often it looks.
const (
	firstCheckWait = 5 * time.Second
	firstCheckPoll = 20 * time.Millisecond
)

// pilotState returns the result of autopilot's last check. On a new leader, it waits for the first one.
func (l *Leader) pilotState(ctx context.Context) (*autopilot.State, error) {
	ctx, cancel := context.WithTimeout(ctx, firstCheckWait)
	defer cancel()
	for {
		if s := l.autopilot.GetState(); s != nil && len(s.Servers) > 0 {
			return s, nil
		}
		if !pause(ctx, firstCheckPoll) {
			return nil, errNoAutopilot
		}
	}
}

// pilotLog is the logger of autopilot, which logs an error if the leadership ends while it works.
type pilotLog struct{ hclog.Logger }

func (l pilotLog) Named(name string) hclog.Logger { return pilotLog{l.Logger.Named(name)} }

func (l pilotLog) Error(msg string, args ...any) {
	if !slices.ContainsFunc(args, func(arg any) bool { err, _ := arg.(error); return errors.Is(err, context.Canceled) }) {
		l.Logger.Error(msg, args...)
	}
}
