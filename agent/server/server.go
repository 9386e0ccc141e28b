// Package server is the part of the agent that only servers run. New builds the parts in the subpackages and connects
// them, and the agent sees them only through Server. Configure divides the Settings among the parts.
//
// The package gets its gossip pools and its router from the agent, and does not know the agent itself.
package server

import (
	"context"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/access"
	"lictor/agent/server/access/admission"
	"lictor/agent/server/call"
	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/consensus"
	"lictor/agent/server/data"
	"lictor/agent/server/leader"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	"lictor/agent/server/trust"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/health"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// Config configures a Server. The settings of the parts say how they reach gossip and other servers. New adds what
// the parts need of each other.
type Config struct {
	AgentParts
	Datacenter string

	// RaftLog is the log with which Raft starts. Tests and the rehearsal of a takeover leave it nil, and put a simulated Raft
	// into StandIn. Such a server has only Methods and RPC: it has no leader's duties, snapshots or streams, and is neither run
	// nor stopped.
	RaftLog *RaftLog
	StandIn RaftParts

	Leader    leader.Config
	Snapshots snapshots.Config
	Backup    backup.Settings
	Port      rpcserver.Config
	ACL       access.Settings
	Trust     trust.Settings

	Verification verification.Settings

	DefaultQueryTime time.Duration      // default_query_time; the default is 300s
	MaxQueryTime     time.Duration      // max_query_time; the default is 600s
	SessionTTLMin    time.Duration      // session_ttl_min; the default is 10s
	IntentionPolicy  string             // default_intention_policy: "allow", "deny", or "" for the default policy of the ACLs
	LeaveDrainTime   time.Duration      // performance.leave_drain_time; see Drain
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
	RPC    *rpcserver.Server

	log        *RaftLog
	gate       *admission.Gate // compares this server's access control with that of the other servers
	snapshots  *snapshots.Snapshots
	streams    *data.Subscriptions
	meshCopier *takeover.MeshCopier

	serverJoins       chan struct{}    // signals that a server has joined a pool
	serverChanges     chan struct{}    // signals that a server's gossip member has changed
	yieldsCluster     atomic.Bool      // this server gives up its empty cluster to join another one: see ErrStartAgain
	stateComparison   atomic.Value     // the last result of takeover.Manager.CompareState, a string
	warnings          loglimit.Limiter // limits the log lines of warnOfUnprotected
	warnedOfConnLimit atomic.Bool      // warnOfFewConns has warned, and the limit is still too low

	failingDatacenters atomic.Pointer[[]health.Datacenter] // set by watchDatacenters
}

// New starts Raft and builds all other parts, which Run starts. If it returns an error, nothing runs.
func New(cfg Config) (s *Server, err error) {
	s = &Server{log: cfg.RaftLog, serverJoins: make(chan struct{}, 1), serverChanges: make(chan struct{}, 1)}
	if cfg.RaftLog == nil {
		s.Methods = newMethods(cfg, cfg.StandIn, nil)
	} else if err := s.startRaft(&cfg); err != nil {
		return nil, err
	}
	cfg.Port.Table, cfg.Port.TLS = s.Table(), cfg.TLS
	s.RPC, err = rpcserver.New(cfg.Port)
	if err != nil {
		if s.Raft != nil {
			s.Stop()
		}
		return nil, err
	}
	return s, nil
}

// startRaft starts Raft, and builds the parts that need it. It also sets the handlers in cfg.Port for the connections of Raft, of
// snapshots and of gRPC streams.
func (s *Server) startRaft(cfg *Config) error {
	machine := cfg.RaftLog.FSM
	s.Raft = cfg.RaftLog.node
	if err := s.Raft.Start(); err != nil {
		return err
	}
	s.createGate(cfg)

	// The leader, the snapshots and the methods call each other. The closures below refer to parts that are built further down,
	// which is safe because nothing calls the closures before Run.
	lc := cfg.Leader
	lc.Raft, lc.FSM, lc.Announced, lc.AccessControl = s.Raft, machine, cfg.RaftLog.Cluster, cfg.ACL.Enabled
	if dir := cfg.RaftLog.dataDir; dir != "" {
		lc.TombstoneFile = filepath.Join(dir, "raft", "tombstones.json")
	}
	lc.Duties = []func(context.Context){
		func(ctx context.Context) { s.Access.Lead(ctx) },
		func(ctx context.Context) { s.snapshots.Backups.Lead(ctx) },
		func(ctx context.Context) { s.Verifier.Lead(ctx) },
	}
	if cfg.LAN != nil { // it is nil in tests with simulated gossip, which has no keys to manage
		lc.Duties = append(lc.Duties, func(ctx context.Context) { s.Trust.Lead(ctx) })
		lc.UnprovenAt = func() time.Time { return s.Trust.Statements.UnprovenAt() }
	}
	lc.AddFacts = s.addFacts
	lc.Yields = func(ctx context.Context) bool { return s.findServerToJoin(ctx, s.foreignServers()) != "" }
	s.Leader = leader.New(lc)

	raft := RaftParts{Raft: s.Raft, State: machine.State, Duties: s.Leader, Operator: leader.NewOperator(s.Leader)}
	raft.FSM, raft.AppliedIndex = machine, s.Raft.AppliedIndex
	s.Methods = newMethods(*cfg, raft, func() *wire.BackupTrouble { return s.snapshots.Backups.Problem() })

	sc := cfg.Snapshots
	sc.Datacenter, sc.NodeID, sc.Log = cfg.Datacenter, cfg.NodeID, cfg.Log
	sc.Raft, sc.FSM, sc.Restored = s.Raft, machine, s.Leader.Restored
	sc.Authorize, sc.RemoteToken, sc.Relay = s.Access.Authorize, s.Access.RemoteToken, s.calls.Relay
	sc.Servers = func(dc string) []string { return members.Revoked(s.WasRevoked).ServerAddrs(s.cfg.Router, dc) }
	sc.CAKey, sc.ServerMembers, sc.NoAccessControl = s.caKeyForBackup, s.membersInCluster, !cfg.ACL.Enabled
	s.snapshots = snapshots.New(sc)
	s.snapshots.Backups.Use(cfg.Backup)

	s.meshCopier = s.newMeshCopier(cfg)
	s.streams = data.NewSubscriptions(s.Data)
	cfg.Port.Raft = s.acceptRaft
	cfg.Port.Snapshot, cfg.Port.GRPC = s.snapshots.Serve, s.streams.Accept
	return nil
}

// caKeyForBackup returns the CA that signs the cluster's certificates, with its key, or the zero value if the cluster has no CA.
// If this server lacks the key, that is an error only if its TLS settings trust the CA. Otherwise the result is the zero value: the
// servers do not use the CA's certificates yet, and without certificates they cannot pass the key to each other.
func (s *Server) caKeyForBackup() (backup.CAKey, error) {
	ca, root := s.cfg.Trust.Authority, certificates.ActiveRoot(s.log.FSM.State(), nil)
	if ca == nil || root == nil {
		return backup.CAKey{}, nil
	}
	pem, err := ca.Export(root.ID)
	switch {
	case err == nil:
		return backup.CAKey{ID: root.ID, PEM: pem}, nil
	case s.cfg.TLS.Trusts(root.Bundle()):
		return backup.CAKey{}, err
	}
	return backup.CAKey{}, nil
}

// Tasks runs functions until the agent stops.
type Tasks interface {
	// Go calls run in a goroutine. If run returns an error, the agent stops and logs name.
	Go(name string, run func(context.Context) error)
	// Every calls fn at once, then at each interval, and whenever it receives from trigger, which may be nil.
	Every(interval time.Duration, trigger <-chan struct{}, fn func())
}

// noteDatacentersEvery is how often a server records which other datacenters there are.
const noteDatacentersEvery = time.Minute

// Run starts all parts as tasks, and serves the RPC port on ln. It does not wait for them.
func (s *Server) Run(tasks Tasks, ln net.Listener) {
	// The state says which certificates are valid, so it must be read before the first connection is accepted.
	s.follow(tasks, "revocations", s.refuseRevoked())
	s.follow(tasks, "CAs of other datacenters", s.trustDatacenters())
	s.follow(tasks, "former CAs", s.Trust.Certificates.PresentFormerCAs)
	if s.cfg.Trust.AutoEncrypt || s.cfg.Trust.AutoConfig != nil {
		s.follow(tasks, "certificates of client agents", s.acceptIssued())
	}
	tasks.Go("access control", s.gate.Run)
	tasks.Go("RPC server", func(ctx context.Context) error { return s.RPC.Serve(ctx, ln) })
	tasks.Go("identity of the cluster", s.followIdentity)
	tasks.Go("other clusters", s.watchOtherClusters)
	tasks.Go("leader", s.Leader.Run)
	tasks.Go("monitor of the leader", s.Monitor)
	tasks.Every(telemetry.GaugeInterval, nil, s.measure)
	tasks.Go("gauges of problems", func(ctx context.Context) error {
		s.Leader.MeasureProblems(ctx, telemetry.GaugeInterval)
		return nil
	})
	tasks.Go("other datacenters", s.watchDatacenters)
	tasks.Go("evicted servers of other datacenters", func(ctx context.Context) error {
		s.Trust.Statements.ScreenDatacenters(ctx, s.closeRefusedRPC)
		return nil
	})
	tasks.Go("network areas", s.cfg.Areas.Run)
	s.follow(tasks, "list of network areas", s.useAreas)
	tasks.Go("CA key", s.Trust.Certificates.FetchCAKey)
	tasks.Go("key of Consul's CA", s.Trust.Certificates.CopyConsulCAKey)
	tasks.Go("uses of tokens", s.Access.FollowTokenUses)
	tasks.Go("comparison of the state", func(ctx context.Context) error {
		return s.Takeover.CompareState(ctx, func(result string) {
			if s.stateComparison.Swap(result) != result {
				s.cfg.Announce()
			}
		})
	})
	tasks.Go("copy of the mesh data", s.meshCopier.Run)
	tasks.Every(noteDatacentersEvery, s.serverJoins, s.Trust.Plan.SaveDatacenters)
	tasks.Go("old CAs", s.Trust.CA.Expire)
	tasks.Go("state machine", func(ctx context.Context) error {
		select {
		case err := <-s.Raft.Halted():
			return err
		case <-ctx.Done():
			return nil
		}
	})
}

// stateConsumer is a function that applies data from the store to a part of the server. It adds watches for the data that it
// has read to the set.
type stateConsumer func(*state.Store, state.WatchSet) error

// follow calls consumer once before it returns, and again whenever the data that consumer has read changes. If consumer returns
// an error, even from the first call, the task ends with that error, and the agent stops.
func (s *Server) follow(tasks Tasks, name string, consumer stateConsumer) {
	err := consumer(s.State(), state.NewWatchSet())
	tasks.Go(name, func(ctx context.Context) error {
		if err == nil {
			state.Await(ctx, s.State, func(store *state.Store, ws state.WatchSet) bool {
				err = consumer(store, ws)
				return err != nil
			})
		}
		return err
	})
}

// useAreas makes the running network areas match those in the store.
func (s *Server) useAreas(store *state.Store, ws state.WatchSet) error {
	_, list := store.Areas(ws)
	s.cfg.Areas.Use(list)
	return nil
}

// measure reports the metrics that must be reported regularly.
func (s *Server) measure() {
	s.Leader.Measure()
	s.Measure()
	s.RPC.Measure()
	s.streams.Measure()
	s.snapshots.Backups.Measure()
	s.warnOfFewConns()
}

// connsPerAgent is how many connections an agent may have to one server: one for calls, and one for streams.
const connsPerAgent = 2

// warnOfFewConns warns if this server's connection limit is too low for all agents. They all connect to this server
// when the other servers restart.
func (s *Server) warnOfFewConns() {
	if s.cfg.LAN == nil {
		return
	}
	agents, maxConns := s.cfg.LAN.NumAlive(), s.RPC.MaxConns()
	limitTooLow := maxConns < connsPerAgent*agents
	hasWarned := s.warnedOfConnLimit.Swap(limitTooLow)
	if limitTooLow && !hasWarned {
		s.cfg.Log.Warn("this server has room for too few connections, and may refuse agents when another server fails",
			"agents", agents, "room", maxConns, "needed", connsPerAgent*agents, "fix", rpcserver.MoreConnsAdvice)
	}
}

// Notice handles an event of the LAN or the WAN pool.
func (s *Server) Notice(ev serf.Event) {
	e, ok := ev.(serf.MemberEvent)
	if !ok {
		return
	}
	servers := members.Servers(e.Members)
	if len(servers) == 0 {
		return
	}
	s.gate.ServersChanged()
	s.serversChanged()
	s.warnOfUnprotected()
	if e.Type == serf.EventMemberJoin {
		sleep.Wake(s.serverJoins)
	}
}

// Reload applies the settings that can change while the server runs. If Raft returns an error, some of Raft's settings
// may have been applied.
func (s *Server) Reload(r Reloadable) error {
	if err := s.Raft.Reload(r.Raft); err != nil {
		return err
	}
	s.gate.Use(r.Protections)
	s.snapshots.Backups.Use(r.Backup)
	s.RPC.SetLimits(rpcLimits(r.Port))
	s.SetRequestLimits(r.Requests)
	return nil
}

// AllowLowerSecurity tells the server that the operator has confirmed its present settings, with lictor reload -allow-lower-security.
func (s *Server) AllowLowerSecurity() { s.snapshots.Backups.AllowLowerSecurity() }

// The longest times to wait for another server to become the leader, and for the other servers to remove a server that leaves.
const (
	handOverTimeout = 5 * time.Second
	removalWait     = 5 * time.Second
)

// HandOver transfers the leadership to another server, if this server is the leader. Before that, it tells the leader
// which ACL tokens were used here since the last such report.
func (s *Server) HandOver(ctx context.Context) {
	s.Access.FlushTokenUses(ctx)
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := s.Leader.HandOver(ctx); err != nil {
		s.cfg.Log.Warn("could not transfer leadership: the other servers will elect a new leader", "error", err)
	}
}

// MayLeave returns an error if the cluster would lose its quorum without this server. Leave must not be called then.
func (s *Server) MayLeave(ctx context.Context) error { return s.Leader.MayLeave(ctx) }

// Leave must be called before the agent leaves gossip. A leader that cannot transfer the leadership removes itself from
// the Raft configuration. If that fails too, the other servers elect a new leader.
func (s *Server) Leave(ctx context.Context) {
	s.HandOver(ctx)
	if err := s.Raft.Leave(ctx); err != nil {
		s.cfg.Log.Warn("could not leave the Raft configuration: the other servers will elect a new leader", "error", err)
	}
}

// Drain must be called after the agent has left gossip. It waits for calls that are still on their way to this server,
// and for the other servers to remove this server from the cluster. Both waits have a timeout.
func (s *Server) Drain(ctx context.Context) error {
	drained := time.After(s.cfg.LeaveDrainTime)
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
	s.discardLogIfYielding()
}
