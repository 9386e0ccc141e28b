package leader

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

func raftID(id string) raft.ServerID { return raft.ServerID(id) }

// pilot connects the library raft-autopilot with this server. Autopilot checks the health of the servers, promotes
// stable ones to voters, and removes failed ones. For the health check it polls each server (FetchServerStats).
type pilot struct{ l *Leader }

var _ autopilot.ApplicationIntegration = (*pilot)(nil)

// seedAutopilot writes autopilot's settings from the configuration file to the state, if the state has none. After
// that, only the API changes them.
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
	l.polled.Store(nil)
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

// NotifyState implements autopilot.ApplicationIntegration. After each health check, it also judges anew whether the voters have enough
// free disk space.
func (p *pilot) NotifyState(s *autopilot.State) {
	isHealthy, tolerance := p.l.lastPolls().clusterHealth(s)
	healthy := float32(0)
	if isHealthy {
		healthy = 1
	}
	metrics.SetGauge([]string{"autopilot", "failure_tolerance"}, float32(tolerance))
	metrics.SetGauge([]string{"autopilot", "healthy"}, healthy)
	p.l.updatePressure(s.Servers)
	sleep.Wake(p.l.healthChecked)
}

// pilotServer converts a member into autopilot's description of a server.
func pilotServer(s members.Member) *autopilot.Server {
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
		NodeStatus: status, Version: s.Release(), RaftVersion: version, NodeType: autopilot.NodeVoter,
		Meta: map[string]string{},
	}
}

// KnownServers implements autopilot.ApplicationIntegration. It returns the servers in gossip, and the servers of the
// Raft configuration that are missing from gossip but presumed alive.
func (p *pilot) KnownServers() map[raft.ServerID]*autopilot.Server {
	_, leaderID := p.l.cfg.Raft.Leader()
	servers := map[raft.ServerID]*autopilot.Server{}
	for _, s := range p.l.gossipServers() {
		if s.ID == "" || s.Datacenter != p.l.cfg.Datacenter {
			continue
		}
		// Skip a server that is not in the Raft configuration and may belong to another cluster. If autopilot knew that server,
		// autopilot would force it out of gossip when it fails.
		if _, inRaftConfig := p.l.cfg.Raft.Server(s.ID); !inRaftConfig && p.l.mayBeForeign(s) {
			continue
		}
		if sameID := servers[raft.ServerID(s.ID)]; sameID != nil {
			// A renamed server is in gossip under both names, with one ID. s has the old name if the entry that was found before
			// (sameID) is alive, or if s has left. Otherwise s replaces that entry.
			isOldName := sameID.NodeStatus == autopilot.NodeAlive || s.Status == serf.StatusLeft
			if isOldName {
				continue
			}
		}
		server := pilotServer(s)
		server.IsLeader = s.ID == leaderID
		servers[server.ID] = server
	}
	leadingSince := p.l.leadingSince.Load()
	if leadingSince == nil {
		return servers
	}
	// Add the servers of the Raft configuration that gossip does not have. Only a leader judges whether they are alive.
	for _, s := range p.l.cfg.Raft.Servers() {
		if servers[s.ID] == nil && p.isPresumedAlive(s.ID, *leadingSince, servers) {
			servers[s.ID] = &autopilot.Server{
				ID: s.ID, Name: string(s.ID), Address: s.Address, NodeStatus: autopilot.NodeAlive,
				IsLeader: string(s.ID) == leaderID, NodeType: autopilot.NodeVoter,
			}
		}
	}
	return servers
}

// isPresumedAlive reports whether a server that is not in gossip counts as alive. The server counts as alive while it answers
// polls. In the first minutes of a leadership, a server that does not answer also counts as alive, because it may not have
// joined gossip yet. That grace period does not apply to a server that was given up.
func (p *pilot) isPresumedAlive(id raft.ServerID, leadingSince time.Time, knownServers map[raft.ServerID]*autopilot.Server) bool {
	mayStillJoin := time.Since(leadingSince) < p.l.cfg.Times.Forget && !p.isGivenUp(id, knownServers)
	return mayStillJoin || p.answeredRecently(id)
}

// isGivenUp reports whether a server that is not in gossip is silent, and no longer expected: the catalog has
// no node with its ID, or one of the known servers has joined since it was lost.
func (p *pilot) isGivenUp(id raft.ServerID, knownServers map[raft.ServerID]*autopilot.Server) bool {
	if !p.l.lastPolls()[id].silent() {
		return false
	}
	// If the catalog has no node with this ID, another machine has taken the server's name, or a leader has deleted the node after
	// Times.Forget (see checkMissing). That counts only while the leader keeps the record of lost servers. It keeps none while
	// Consul may have to read the log.
	if keepsRecord := p.l.cfg.FSM.MayWriteNotes(); keepsRecord && p.l.state().NodeByID(nil, string(id)) == nil {
		return true
	}
	lost := p.l.state().Lost()
	if !hasLost(lost.Servers, string(id)) { // see lost.go
		return false
	}
	// lost.Voters has the servers that were voters at the time of the loss, and those that have replaced a lost server since. Any
	// other server that is alive and answers is a replacement.
	for _, s := range knownServers {
		if s.NodeStatus == autopilot.NodeAlive && !slices.Contains(lost.Voters, string(s.ID)) && p.answeredRecently(s.ID) {
			return true
		}
	}
	return false
}

// answeredRecently reports whether a server has recently answered FetchServerStats.
func (p *pilot) answeredRecently(id raft.ServerID) bool {
	poll := p.l.lastPolls()[id]
	return poll.everAnswered() && time.Since(poll.answeredAt) < 10*p.l.cfg.Times.AutopilotHealth
}

// FetchServerStats implements autopilot.ApplicationIntegration. It polls all servers at the same time, and returns the
// answers that arrive before ctx ends.
func (p *pilot) FetchServerStats(
	ctx context.Context, servers map[raft.ServerID]*autopilot.Server,
) map[raft.ServerID]*autopilot.ServerStats {
	var list []raft.Server
	for id, s := range servers {
		list = append(list, raft.Server{ID: id, Address: s.Address})
	}
	results := p.l.poll(ctx, list, p.l.lastPolls())
	p.l.polled.Store(&results)
	statsByID := map[raft.ServerID]*autopilot.ServerStats{}
	for id, poll := range results {
		if stats := poll.statsForAutopilot(); stats != nil {
			statsByID[id] = stats
		}
	}
	return statsByID
}

// statsForAutopilot returns what autopilot is told about the server, or nil. Without a new answer, autopilot keeps the last
// one, and would count the server as healthy for ever. So for a silent server, the result is the last answer with a LastContact
// that grows.
func (p pollResult) statsForAutopilot() *autopilot.ServerStats {
	contact, err := time.ParseDuration(p.stats.LastContact)
	switch {
	case p.everAnswered() && p.silent():
		contact = time.Since(p.answeredAt)
	case !p.answeredLast():
		return nil
	case err != nil: // the text is lastContactNever; a negative duration stands for "never"
		contact = -1
	}
	return &autopilot.ServerStats{LastContact: contact, LastTerm: p.stats.LastTerm, LastIndex: p.stats.LastIndex}
}

// RemoveFailedServer implements autopilot.ApplicationIntegration. A server that still answers RPCs is not removed,
// whatever gossip says.
func (p *pilot) RemoveFailedServer(s *autopilot.Server) {
	go func() {
		if p.l.askIntent(context.Background(), string(s.ID)) != intentGone {
			p.l.log.Info("not removing a server that gossip lists as failed: it answers", "server", s.Name, "id", s.ID)
			return
		}
		if err := p.l.removeFailed(context.Background(), string(s.ID), s.Name); err != nil {
			p.l.log.Warn("could not remove a server that is down, will try again", "server", s.Name, "error", err)
		}
	}()
}

// errNoAutopilot means that autopilot has not checked the servers yet.
var errNoAutopilot = errors.New("autopilot has no state yet: this server has just become leader")

// How long a request waits for autopilot's first check on a new leader, and how often it polls for the result.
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
		if !sleep.For(ctx, firstCheckPoll) {
			return nil, errNoAutopilot
		}
	}
}

// pilotLog is the logger of autopilot. It drops the error that autopilot logs when the leadership ends during its work.
type pilotLog struct{ hclog.Logger }

func (l pilotLog) Named(name string) hclog.Logger { return pilotLog{l.Logger.Named(name)} }

func (l pilotLog) Error(msg string, args ...any) {
	isCanceled := func(arg any) bool {
		err, _ := arg.(error)
		return errors.Is(err, context.Canceled)
	}
	if !slices.ContainsFunc(args, isCanceled) {
		l.Logger.Error(msg, args...)
	}
}
