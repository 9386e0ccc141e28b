package consensus

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"lictor/agent/server/consensus/storage"
	"lictor/internal/flight"
	"lictor/internal/sleep"
)

// Node runs Raft on this server. Any goroutine may call its methods after Start has
// returned. The caller of New must call Shutdown.
type Node struct {
	cfg      Config
	log      hclog.Logger
	store    *storage.Storage
	streams  *streams
	trans    *raft.NetworkTransport
	unpooled *raft.NetworkTransport // opens a new connection for each message; see votes.go
	outgoing *transport             // the transport that Raft uses; it wraps trans
	raft     *raft.Raft
	tuning   tuning

	leaderChecks flight.Group[string, struct{}] // lets concurrent calls of VerifyLeader share one check
	// restoreLock is held during a restore. It is held for reading while a command is applied whose effect must
	// survive a restore, such as a change of who belongs to the cluster (see fsm.Merge).
	restoreLock sync.RWMutex
	// replacedLastIndex is the last index of the log that a running restore replaces. It is set when Raft begins
	// to read the snapshot, and is 0 at other times.
	replacedLastIndex atomic.Uint64
	// decisionLock is held while this server decides about a request and writes the result to the log
	// (see fsm.MessageType.LeaderDecides).
	decisionLock *semaphore.Weighted
	// barrierTerm is the term of the last barrier of awaitEarlierEntries, or 0 after the write of a decision has failed. In that
	// term, all earlier decisions are applied, so the next decision needs no barrier. decisionLock guards it.
	barrierTerm uint64
	// catalogLock is held while a command that uses the catalog is encoded and applied: see applyToCatalog.
	catalogLock *CatalogLock

	runCtx       context.Context // ends at Shutdown
	cancel       context.CancelFunc
	shutdownOnce sync.Once
	// tasks has the goroutines that Shutdown waits for. Start, Raft's goroutines and other tasks add to it directly. Any other
	// goroutine may outlive that wait, so it calls goUnlessStopped.
	tasks sync.WaitGroup

	// readyTerm is the last term in which this server led and its barrier was applied. In that
	// term, this server can answer consistent reads.
	readyTerm atomic.Uint64

	created       time.Time                     // when New was called; see mayOweLease
	otherLeader   atomic.Pointer[raft.ServerID] // the last leader that was not this server
	leaderChanges sleep.Signal                  // see LeaderChanged
	leaderWatch   leaderWatch
	election      election
	leaseMessage  atomic.Pointer[sentMessage] // the last result of quorumConfirmed; the leader's lease begins when that message was sent
	// standsByCampaign says that a campaign has started this server's last election, and not a leadership transfer.
	standsByCampaign atomic.Bool

	followers    followers
	lastStored   atomic.Uint64       // the index of the last entry that was stored; set before idleEnded is raised, unlike Raft's last index
	idleEnded    sleep.Signal        // raised by a new entry, and by a leadership transfer; see pauseWhileIdle
	writeGate    *semaphore.Weighted // lets a leadership transfer stop all writes; see writeGateSize
	transferring atomic.Bool         // a leadership transfer is running
	diskWatch    diskWatch
	stalledSince atomic.Pointer[time.Time] // since when this leader has made no progress; see WriteStall
	slowWrites   slowWrites
	resignedTerm atomic.Uint64 // the last term in which this server gave up leading; see stepDown
	resignation  sleep.Signal  // raised when this server resigns

	heartbeats    chan raft.RPC                   // from answerHeartbeat to receive, for Raft to answer
	answered      chan *raft.AppendEntriesRequest // from answerHeartbeat to receive, answered already
	received      chan raft.RPC                   // from receive to Raft
	leaderContact atomic.Pointer[contact]         // the last message from a leader; see recentLeaderContact
	age           stateAge

	machine       *machine                  // set by start, never changed
	startedRaft   atomic.Pointer[raft.Raft] // nil until Raft has started, then equal to raft; for code that Raft calls while it starts
	caughtUp      atomic.Bool
	restoredIndex uint64 // index of the snapshot that was restored at the start, or 0; set by start, never changed
	// replayEndedAt is when replayAppliedEntries ended, in Unix nanoseconds. That function sends a message to this server's own
	// Raft, which takes it for contact with a leader. So LastContact ignores any contact up to this time.
	replayEndedAt atomic.Int64

	mu                sync.Mutex   // guards the fields below, and is held while runCtx ends
	leadership        *leadership  // nil unless this server leads
	leadershipChanged sleep.Signal // raised when leadership changes
}

const (
	transportTimeout = 10 * time.Second          // to connect, and for each message
	transportPool    = 3 + maxHeartbeatsInFlight // idle connections that are kept for each server
	stopGrace        = 500 * time.Millisecond    // for the messages that are under way at Shutdown
)

// New opens the log and the snapshots. It does not contact other servers. If New or Start
// returns an error, the log and the snapshots on disk are unchanged, except for what Storage.Start has cleaned up,
// and for the move of the log out of raft.db (see storage/movetowal.go).
func New(cfg Config) (*Node, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	store, err := storage.Open(cfg.storage())
	if err != nil {
		return nil, err
	}
	cfg.Checked = nil // it may refer to a copy of the whole state
	n := &Node{
		cfg: cfg, log: cfg.Log, store: store, created: time.Now(),
		decisionLock: semaphore.NewWeighted(1), catalogLock: NewCatalogLock(),
	}
	n.writeGate = semaphore.NewWeighted(writeGateSize)
	n.diskWatch.checkRequests = make(chan chan<- struct{})
	n.leaderWatch.configure(&cfg)
	n.heartbeats, n.answered, n.received = make(chan raft.RPC, 1), make(chan *raft.AppendEntriesRequest, 1), make(chan raft.RPC)
	n.runCtx, n.cancel = context.WithCancel(context.Background())
	return n, nil
}

// Start starts Raft, and does not wait for a leader. After an error the node is shut down
// and cannot be used again.
func (n *Node) Start() (err error) {
	cfg := &n.cfg
	n.streams = newStreams(cfg)
	tc := &raft.NetworkTransportConfig{
		Stream: n.streams, MaxPool: transportPool, Timeout: transportTimeout,
		Logger: raftLogger{cfg.Log.Named("transport"), time.Now()},
	}
	if cfg.Resolve != nil {
		tc.ServerAddressProvider = resolver{n}
	}
	n.trans, n.unpooled = raft.NewNetworkTransportWithConfig(tc), newUnpooled(*tc, n.streams)
	n.outgoing = &transport{n.trans, n}
	n.trans.SetHeartbeatHandler(n.answerHeartbeat)
	if err := n.start(cfg.raft(cfg.Log)); err != nil {
		n.Shutdown()
		return err
	}
	lastAtStart := n.raft.LastIndex()
	n.tasks.Go(n.receive)
	n.tasks.Go(n.watchLeadership)
	n.tasks.Go(func() { n.catchUp(lastAtStart) })
	if usesFastFailover := n.ownElectionTimeout() > 0; usesFastFailover {
		n.tasks.Go(n.watchLeader)
		n.tasks.Go(n.watchConnections)
	}
	if cfg.DataDir != "" {
		n.tasks.Go(func() { n.store.RefreshLastSeen(n.runCtx) })
		n.tasks.Go(func() { n.store.ManageDiskSpace(n.runCtx, n.snapshotToShortenLog) })
		n.tasks.Go(func() { n.store.Heal(n.runCtx, n.snapshotToHeal, n.raft.AppliedIndex, n.haltAfterReadError) })
		n.tasks.Go(n.runDiskChecks)
		n.tasks.Go(n.reportDisk)
	}
	if n.isOnlyVoter() {
		n.tasks.Go(func() { n.StartElection(n.runCtx) })
	} else if cfg.Bootstrap.asksPeersFirst() && !n.hasEntries() {
		n.tasks.Go(n.bootstrap)
	} else if !n.hasEntries() {
		n.log.Info("waiting for the leader of an existing cluster to add this server; to start a new cluster, set bootstrap_expect")
	}
	return nil
}

// start prepares the files on disk, and creates the Raft instance from them.
func (n *Node) start(rc *raft.Config) error {
	n.machine = &machine{BatchingFSM: n.cfg.FSM, maySnapshot: n.cfg.MaySnapshot, store: n.store, halted: make(chan error, 1)}
	err := n.store.Start(rc, n.machine, n.trans, func() error { return n.startRaft(rc) })
	if fault := n.DiskFault(); err != nil && fault != nil { // Raft's own error does not name the cause
		return fmt.Errorf("consensus: this server cannot start, because %w; repair the disk that holds %s", fault, n.store.Dir)
	}
	return err
}

// startRaft creates the Raft instance. Before that, it bootstraps a cluster if there are no other servers to ask.
func (n *Node) startRaft(rc *raft.Config) (err error) {
	if err := n.undoPartialBootstrap(); err != nil {
		return fmt.Errorf("consensus: undo a bootstrap that did not finish: %w", err)
	}
	if n.cfg.Bootstrap.isImmediate() {
		servers := raft.Configuration{Servers: []raft.Server{n.self()}}
		err := raft.BootstrapCluster(rc, n.store.Logs, n.store.Stable, n.store.Snapshots(), n.trans, servers)
		if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
			return fmt.Errorf("consensus: bootstrap: %w", err)
		}
	}
	writes := &raftWrites{LogStore: n.store.Logs, StableStore: n.store.Stable, n: n}
	n.raft, err = raft.NewRaft(rc, n.machine, raftReads{writes}, writes, n.store.Snapshots(), n.outgoing)
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	const blocking = false
	n.raft.RegisterObserver(raft.NewObserver(nil, blocking, n.observeLeaderChange))
	n.tuning.configured = n.raft.ReloadableConfig()
	n.restoredIndex = n.raft.AppliedIndex()
	n.startedRaft.Store(n.raft)
	n.machine.started.Store(true)
	return nil
}

func (n *Node) self() raft.Server {
	return raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(n.cfg.NodeID), Address: raft.ServerAddress(n.cfg.Address)}
}

// resolver gives Raft the addresses that Config.Resolve returns, instead of the addresses in the Raft configuration.
// When a server comes back with a new address, the leader must reach it at the new address before the leader can change
// the configuration.
type resolver struct{ n *Node }

// ServerAddr implements raft.ServerAddressProvider.
func (r resolver) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	cfg := &r.n.cfg
	if string(id) == cfg.NodeID {
		return raft.ServerAddress(cfg.Address), nil
	}
	configuredAddr := ""
	if startedRaft := r.n.startedRaft.Load(); startedRaft != nil {
		s, _ := serverWithID(startedRaft, string(id))
		configuredAddr = string(s.Address)
	}
	if addr, ok := cfg.Resolve(string(id), configuredAddr); ok {
		return raft.ServerAddress(addr), nil
	}
	if configuredAddr == "" { // the server was just removed. Raft logs the error, and uses the address that it last had
		return "", ErrUnknownServer
	}
	return raft.ServerAddress(configuredAddr), nil
}

// currentAddress returns the address at which Raft reaches s.
func (n *Node) currentAddress(s raft.Server) string {
	if n.cfg.Resolve != nil {
		if addr, ok := n.cfg.Resolve(string(s.ID), string(s.Address)); ok {
			return addr
		}
	}
	return string(s.Address)
}

// Accept gives an incoming connection to Raft, which closes it in the end. The caller has
// read the protocol byte, and has checked that the peer may speak Raft. Accept blocks until
// Raft takes the connection or the node stops.
func (n *Node) Accept(c net.Conn) { n.streams.handOver(c) }

// CloseConns closes all Raft connections. Raft opens new ones at once, with the current TLS
// settings.
func (n *Node) CloseConns() {
	n.trans.CloseStreams()
	n.streams.closeAll()
}

// Reload applies new settings. Raft cannot change the leader's lease while it runs, and the
// heartbeat timeout must not be shorter than the lease. A lower Multiplier therefore shortens
// Raft's own timers only after a restart.
func (n *Node) Reload(s Settings) error {
	next := n.cfg
	next.Settings = s
	if err := next.check(); err != nil {
		return err
	}
	n.leaderWatch.configure(&next)
	rc := next.raft(n.log)
	lease := n.cfg.raft(n.log).LeaderLeaseTimeout
	n.store.SetMinFreeDisk(next.Settings.MinFreeDisk)
	wanted := raft.ReloadableConfig{
		TrailingLogs: rc.TrailingLogs, SnapshotInterval: rc.SnapshotInterval, SnapshotThreshold: rc.SnapshotThreshold,
		HeartbeatTimeout: max(rc.HeartbeatTimeout, lease), ElectionTimeout: max(rc.ElectionTimeout, lease),
	}
	return n.tune(func(t *tuning) { t.configured = wanted })
}

// Halted returns a channel that receives an error when the node cannot go on. The node then applies no more entries,
// and the caller must shut it down. There are two causes:
//   - The state machine cannot read a log entry or a snapshot: another program or a newer version has written it, or
//     the entry is damaged on the disk.
//   - A snapshot was restored on this server, but the other servers have gone on without it (see uncommittedsnapshot.go).
func (n *Node) Halted() <-chan error { return n.machine.halted }

// Raft returns the handle of the Raft library. Autopilot needs it.
func (n *Node) Raft() *raft.Raft { return n.raft }

// Stats returns Raft's counters as text. The command "lictor info" shows them in the group "raft". A leader that has
// resigned is reported as a follower, although Raft itself may not step down while the disk hangs.
func (n *Node) Stats() map[string]string {
	stats := n.raft.Stats()
	// Raft reports "0" on a leader. On a follower, its value may count messages that this package has made up (see lastContact).
	if last := n.lastContact(); stats["last_contact"] != "0" && !last.IsZero() {
		stats["last_contact"] = time.Since(last).String()
	}
	if stats["state"] == raft.Leader.String() && !n.IsLeader() {
		stats["state"], stats["last_contact"] = raft.Follower.String(), "never"
		if last := n.leaderContact.Load(); last != nil {
			stats["last_contact"] = time.Since(last.at).String()
		}
	}
	return stats
}

// Shutdown stops Raft. It returns when the log is closed and the goroutines of the node have ended, except those that wait
// for a result from Raft, which may never come (see wait). It may be called more than once, and without Start.
func (n *Node) Shutdown() {
	n.shutdownOnce.Do(func() {
		n.mu.Lock()
		n.cancel()
		n.mu.Unlock()
		if n.raft == nil { // the node has not started, so the files must stay as they are
			if n.trans != nil {
				n.trans.Close()
				n.unpooled.Close()
			}
			n.store.Close()
			return
		}
		n.awaitRestoredState()
		progress := n.progress()
		// Raft waits for its calls to other servers. A call to a silent server would last for transportTimeout.
		abortCalls := time.AfterFunc(stopGrace, func() { n.trans.Close() })
		if err := n.raft.Shutdown().Error(); err != nil {
			n.log.Warn("Raft did not stop cleanly", "error", err)
		}
		abortCalls.Stop()
		n.trans.Close()
		n.unpooled.Close()
		n.tasks.Wait()
		if err := n.store.CloseCleanly(progress, n.CaughtUp()); err != nil {
			n.log.Warn("the log was not closed cleanly", "error", err)
		}
		if err := storage.MarkUsedByLictor(n.cfg.DataDir); err != nil {
			n.log.Warn("could not record when this server last ran", "error", err)
		}
	})
}

// stopped reports whether Shutdown has begun. From then on, Raft might accept a command and never answer it.
func (n *Node) stopped() bool { return n.runCtx.Err() != nil }

// goUnlessStopped runs task in a goroutine that Shutdown waits for. It does nothing if Shutdown has begun.
func (n *Node) goUnlessStopped(task func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.stopped() {
		n.tasks.Go(task)
	}
}

// waitFuture waits for the result of a Raft future, until ctx ends or the node stops.
func (n *Node) waitFuture(ctx context.Context, f raft.Future) error { return n.wait(ctx, nil, f.Error) }

// wait runs call in a goroutine, and waits for its result until ctx ends, the node stops, or the channel resigned is closed.
// That channel may be nil. Waiting for call alone could block for ever: when Raft stops, it leaves some futures without a
// result.
func (n *Node) wait(ctx context.Context, resigned <-chan struct{}, call func() error) error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err := <-done:
		return err
	case <-resigned:
		return ErrLeadershipLost
	case <-ctx.Done():
		return ctx.Err()
	case <-n.runCtx.Done():
	}
	select { // Raft is stopping, which gives most futures their result
	case err := <-done:
		return err
	case <-time.After(time.Second):
		return ErrShutdown
	}
}
