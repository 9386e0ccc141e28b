// Package server is what only servers run, as one part of the agent. New builds the parts below this package and joins
// them, and Server is all that the agent sees of them. Configure gives each part its few settings.
//
// The package gets its gossip pools and its router from the agent, and does not know the
// agent itself.
package server

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/leader"
	"lictor/agent/server/security"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/agent/telemetry"
	"lictor/loglimit"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Config configures a Server. The settings of the parts say how they reach gossip and other servers. New adds what
// the parts need of each other.
type Config struct {
	AgentParts
	Datacenter string

	// RaftLog has the log with which Raft starts. A server without one needs StandIn, and has only Methods and RPC:
	// it has no leader's duties, snapshots or streams, and is neither run nor stopped.
	RaftLog *RaftLog
	StandIn RaftParts

	Leader    leader.Config
	Snapshots snapshots.Config
	Backup    backup.Settings
	Port      rpc.ServerConfig
	ACL       access.Settings
	Security  security.Settings

	DefaultQueryTime time.Duration      // default_query_time; the default is 300s
	MaxQueryTime     time.Duration      // max_query_time; the default is 600s
	SessionTTLMin    time.Duration      // session_ttl_min; the default is 10s
	RequestLimits    call.RequestLimits // limits.request_limits; the default is no limit
	// FailoverNext and FailoverTotal are those of data.Config.
	FailoverNext, FailoverTotal time.Duration
	// NoStreaming turns off the streams over which client agents follow services.
	NoStreaming bool
}

// Server is the server of an agent. Its methods may be called from any goroutine.
type Server struct {
	*Methods
	Raft   *consensus.Node
	Leader *leader.Leader
	RPC    *rpc.Server

	snapshots *snapshots.Snapshots
	streams   *data.Subscriptions

	joined   chan struct{} // has a value if a server has joined a pool a moment ago
	compared atomic.Value  // a string: see takeover.Manager.CompareState
	warned   loglimit.Limiter
}

// New starts Raft and builds all other parts, which Run starts. If it returns an error, nothing runs.
func New(cfg Config) (s *Server, err error) {
	s = &Server{joined: make(chan struct{}, 1)}
	if cfg.RaftLog == nil {
		s.Methods = newMethods(cfg, cfg.StandIn, nil)
	} else if err := s.startRaft(&cfg); err != nil {
		return nil, err
	}
	cfg.Port.Table, cfg.Port.TLS = s.Table(), cfg.TLS
	if s.RPC, err = rpc.NewServer(cfg.Port); err != nil {
		if s.Raft != nil {
			s.Stop()
		}
		return nil, err
	}
	return s, nil
}

// startRaft starts Raft, builds the parts that need it, and gives them their protocols of cfg.Port.
func (s *Server) startRaft(cfg *Config) error {
	machine := cfg.RaftLog.FSM
	s.Raft = cfg.RaftLog.node
	if err := s.Raft.Start(); err != nil {
		return err
	}
	if ca := cfg.Security.Authority; ca != nil {
		ca.Share(func(id string) string { return certificates.SharedCA(machine.State(), id) })
	}

	// The leader, the snapshots and the methods call each other, but only once they run.
	lc := cfg.Leader
	lc.Raft, lc.FSM = s.Raft, machine
	lc.Duties = []func(context.Context){
		func(ctx context.Context) { s.Access.Lead(ctx) },
		func(ctx context.Context) { s.snapshots.Backups.Lead(ctx) },
	}
	if cfg.LAN != nil { // simulated gossip has no keys
		lc.Duties = append(lc.Duties, func(ctx context.Context) { s.Security.Lead(ctx) })
	}
	s.Leader = leader.New(lc)

	raft := RaftParts{Raft: s.Raft, State: machine.State, Duties: s.Leader, Operator: leader.NewOperator(s.Leader)}
	s.Methods = newMethods(*cfg, raft, func() *wire.BackupTrouble { return s.snapshots.Backups.Trouble() })

	sc := cfg.Snapshots
	sc.Datacenter, sc.NodeID, sc.Log = cfg.Datacenter, cfg.NodeID, cfg.Log
	sc.Raft, sc.FSM, sc.Restored = s.Raft, machine, s.Leader.Restored
	sc.Authorize, sc.RemoteToken = s.Access.Authorize, s.Access.RemoteToken
	sc.Servers = func(dc string) []string { return members.Revoked(s.WasRevoked).ServerAddrs(s.cfg.Router, dc) }
	s.snapshots = snapshots.New(sc)
	s.snapshots.Backups.Use(cfg.Backup)

	s.streams = data.NewSubscriptions(s.Data)
	cfg.Port.Raft = func(c net.Conn, _ rpc.Peer) { s.Raft.Accept(c) }
	cfg.Port.Snapshot, cfg.Port.GRPC = s.snapshots.Serve, s.streams.Accept
	return nil
}

// Tasks runs functions until the agent stops.
type Tasks interface {
	// Go calls run in a goroutine. If run returns an error, the agent stops, and the log has the name.
	Go(name string, run func(context.Context) error)
	// Every calls fn at once, then at an interval, and whenever now has a value. now may be nil.
	Every(interval time.Duration, now <-chan struct{}, fn func())
}

// noteDatacentersEvery is how often a server notes which other datacenters there are.
const noteDatacentersEvery = time.Minute

// Run starts all parts as tasks, and serves the RPC port on ln. It does not wait for them.
func (s *Server) Run(tasks Tasks, ln net.Listener) {
	// The state says whose certificates are valid, so the first caller must not come before it was read.
	s.follow(tasks, "revocations", s.refuseRevoked())
	s.follow(tasks, "CAs of other datacenters", s.trustDatacenters())
	if cfg := s.cfg.Settings(); cfg.AutoEncrypt.AllowTLS || cfg.AutoConfig.Authorization != nil {
		s.follow(tasks, "certificates of client agents", s.acceptIssued())
	}
	tasks.Go("RPC server", func(ctx context.Context) error { return s.RPC.Serve(ctx, ln) })
	tasks.Go("leader", s.Leader.Run)
	tasks.Every(telemetry.GaugeInterval, nil, s.measure)
	tasks.Go("network areas", s.cfg.Areas.Run)
	s.follow(tasks, "list of network areas", s.useAreas)
	tasks.Go("CA key", s.Security.Certificates.FetchCAKey)
	tasks.Go("uses of tokens", s.Access.FollowTokenUses)
	tasks.Go("comparison of the state", func(ctx context.Context) error {
		return s.Takeover.CompareState(ctx, func(result string) {
			if s.compared.Swap(result) != result {
				s.cfg.Announce()
			}
		})
	})
	tasks.Every(noteDatacentersEvery, s.joined, s.Security.Plan.NoteDatacenters)
	tasks.Go("old CAs", s.Security.ExpireCAs)
	tasks.Go("state machine", func(ctx context.Context) error {
		select {
		case err := <-s.Raft.Halted():
			return err
		case <-ctx.Done():
			return nil
		}
	})
}

// follower reads from the state, and adds what it has read to the set.
type follower func(*state.Store, state.WatchSet) error

// follow calls use with the state before it returns, and again after each change of what use has read from it.
func (s *Server) follow(tasks Tasks, name string, use follower) {
	err := use(s.State(), state.NewWatchSet())
	tasks.Go(name, func(ctx context.Context) error {
		if err == nil {
			state.Await(ctx, s.State, func(store *state.Store, ws state.WatchSet) bool {
				err = use(store, ws)
				return err != nil
			})
		}
		return err
	})
}

// useAreas makes this server have the network areas that the state has.
func (s *Server) useAreas(store *state.Store, ws state.WatchSet) error {
	_, list := store.Areas(ws)
	s.cfg.Areas.Use(list)
	return nil
}

// measure reports the metrics that must be reported regularly.
func (s *Server) measure() {
	s.Leader.Measure()
	s.Measure()
	s.streams.Measure()
	s.snapshots.Backups.Measure()
}

// Notice takes an event of the LAN or the WAN pool.
func (s *Server) Notice(ev serf.Event) {
	e, ok := ev.(serf.MemberEvent)
	if !ok {
		return
	}
	servers := members.Servers(e.Members)
	s.warnOfOpenServers(servers)
	if e.Type == serf.EventMemberJoin && len(servers) > 0 {
		select {
		case s.joined <- struct{}{}:
		default:
		}
	}
}

// warnOfOpenServers makes a server that enforces access control name the servers of its datacenter that have none. They
// have the same data, and give it to anybody. Old servers of Consul announce access control only a while after their start.
func (s *Server) warnOfOpenServers(servers []members.Member) {
	if c := s.cfg.Settings().ACL; !c.Enabled || c.Mode == config.ACLReport {
		return
	}
	for _, m := range servers {
		if m.Alive() && m.IsLictor() && !m.ACLs && m.Datacenter == s.cfg.Datacenter && s.warned.Allow("open", m.ID) {
			s.cfg.Log.Warn("a server has no access control, and answers requests without a token", "server", m.Name,
				"fix", "give it the acl block of the other servers, and restart it")
		}
	}
}

// Reload applies the settings that can change while the server runs. If Raft refuses its settings, it may have taken some of them.
func (s *Server) Reload(cfg *config.Config) error {
	if err := s.Raft.Reload(raftSettings(cfg.Server.Raft)); err != nil {
		return err
	}
	s.snapshots.Backups.Use(backup.Settings(cfg.Server.Backup))
	s.RPC.SetLimits(rpcLimits(cfg.Limits))
	s.SetRequestLimits(requestLimits(cfg.Limits.Requests))
	return nil
}

// The longest times to wait for another server to become the leader, and for the others to remove a server that leaves.
const (
	handOverTimeout = 5 * time.Second
	removalWait     = 5 * time.Second
)

// HandOver transfers the leadership to another server, if this one is the leader. Before that, it
// tells the leader what only this server knows.
func (s *Server) HandOver(ctx context.Context) {
	s.Access.LastTokenUses(ctx)
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := s.Leader.HandOver(ctx); err != nil {
		s.cfg.Log.Warn("could not transfer the leadership: the other servers will elect a new leader", "error", err)
	}
}

// Leave comes before the agent leaves gossip. A leader that cannot hand over removes itself from the cluster. If that
// fails too, the others elect a new leader.
func (s *Server) Leave(ctx context.Context) {
	s.HandOver(ctx)
	if err := s.Raft.Leave(ctx); err != nil {
		s.cfg.Log.Warn("could not leave the Raft configuration: the other servers will elect a new leader", "error", err)
	}
}

// Drain comes after the agent has left gossip. It waits for calls that are still on their way to this server, and for the
// others to remove it from the cluster. Both waits are limited.
func (s *Server) Drain(ctx context.Context) error {
	drained := time.After(s.cfg.Settings().Join.LeaveDrainTime)
	removal, cancel := context.WithTimeout(ctx, removalWait)
	defer cancel()
	if err := s.Raft.AwaitRemoval(removal); err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("the other servers have not removed this server from the Raft configuration in time", "error", err)
	}
	select {
	case <-drained:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Finish stops accepting calls, and waits until those that have arrived are answered or ctx ends.
func (s *Server) Finish(ctx context.Context) { s.RPC.Finish(ctx) }

// Stop stops Raft, running snapshots, and the streams of clients. The RPC server owns
// their connections and waits for them.
func (s *Server) Stop() {
	s.streams.Close()
	s.snapshots.Close()
	s.Raft.Shutdown()
}
