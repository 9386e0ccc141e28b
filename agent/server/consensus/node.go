package consensus

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"

	"lictor/rpc/flight"
)

// Node runs Raft on this server. Any goroutine may call its methods after Start has
// returned. The caller of New must call Shutdown.
type Node struct {
	cfg          Config
	log          hclog.Logger
	store        *storage
	streams      *streams
	trans        *raft.NetworkTransport
	raft         *raft.Raft
	tuning       tuning
	leaderChecks flight.Group[string, struct{}]
	// restoring is held during a restore. Entries that say who belongs to the cluster hold it
	// for reading while they are applied.
	restoring sync.RWMutex
	// deciding is held while this server decides about a request and writes the result to the log
	// (see fsm.MessageType.LeaderDecides).
	deciding *semaphore.Weighted
	settled  uint64 // the term in which all earlier entries are applied; guarded by deciding

	life   context.Context // ends at Shutdown
	cancel context.CancelFunc
	stop   sync.Once
	tasks  sync.WaitGroup

	// ready is the last term in which this server led and its barrier was applied. In this
	// term its reads are consistent.
	ready atomic.Uint64

	otherLeader atomic.Pointer[raft.ServerID] // see PreviousLeader

	received chan raft.RPC             // what Raft reads; set by start, never changed
	machine  *machine                  // set by start, never changed
	running  atomic.Pointer[raft.Raft] // same as raft, for functions that Raft calls while it starts
	caughtUp atomic.Bool
	restored uint64       // index of the snapshot that was restored at the start, or 0; set by start, never changed
	resumed  atomic.Int64 // in Unix nanoseconds; older contacts are of resume and not of a leader

	mu         sync.Mutex    // guards the fields below
	leadership *leadership   // nil unless this server leads
	changed    chan struct{} // closed and replaced when leadership changes
}

const (
	transportTimeout = 10 * time.Second // to connect, and for each message
	transportPool    = 3                // idle connections that are kept for each server
)

// New opens the log and the snapshots. It does not contact other servers. If New or Start
// returns an error, the log and the snapshots on disk are unchanged.
func New(cfg Config) (*Node, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	if err := checkAge(cfg.DataDir, cfg.RejoinAgeMax); err != nil {
		return nil, err
	}
	store, err := openStorage(&cfg)
	if err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, log: cfg.Log, store: store, changed: make(chan struct{}), deciding: semaphore.NewWeighted(1)}
	n.life, n.cancel = context.WithCancel(context.Background())
	return n, nil
}

// Start starts Raft, and does not wait for a leader. After an error the node is shut down
// and cannot be used again.
func (n *Node) Start() (err error) {
	cfg := &n.cfg
	n.streams = newStreams(cfg)
	tc := &raft.NetworkTransportConfig{
		Stream: n.streams, MaxPool: transportPool, Timeout: transportTimeout, Logger: raftLog{cfg.Log.Named("transport"), time.Now()},
		// With two messages on their way, Raft can stop sending entries to a follower that has refused one, for
		// good: github.com/hashicorp/raft/issues/612. Its leader could not even be stopped.
		MaxRPCsInFlight: 1,
	}
	if cfg.Resolve != nil {
		tc.ServerAddressProvider = resolver{n}
	}
	n.trans = raft.NewNetworkTransportWithConfig(tc)
	if err := n.start(cfg.raft(cfg.Log)); err != nil {
		n.Shutdown()
		return err
	}
	n.tuning.wanted = n.raft.ReloadableConfig()
	last := n.raft.LastIndex()
	n.tasks.Go(n.watch)
	n.tasks.Go(func() { n.catchUp(last) })
	if cfg.DataDir != "" {
		n.tasks.Go(n.noteAge)
		n.tasks.Go(n.keepRoom)
	}
	if n.alone() {
		n.tasks.Go(func() { n.Stand(n.life) })
	} else if cfg.Bootstrap.Expect > 1 && n.raft.LastIndex() == 0 {
		n.tasks.Go(n.expect)
	} else if n.raft.LastIndex() == 0 {
		n.log.Info("waiting for the leader of an existing cluster to add this server; to start a new cluster, set bootstrap_expect")
	}
	return nil
}

// start creates the Raft instance from the files on disk.
func (n *Node) start(rc *raft.Config) (err error) {
	n.machine = &machine{BatchingFSM: n.cfg.FSM, journal: n.store.journal, halted: make(chan error, 1)}
	undo, err := n.store.begin()
	if err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil { // Raft panics if it cannot read its log
			err = corrupt(n.store.dir, filepath.Join(n.store.dir, walDir), "%v", p)
		}
		switch {
		case err == nil:
		case n.store.snaps.failed != nil:
			err = n.store.snaps.failed
		case n.machine.failed != nil:
			err = fmt.Errorf("consensus: the newest snapshot in %s cannot be restored: %w; nothing was changed", filepath.Join(n.store.dir, snapshotDir), n.machine.failed)
		}
		if err != nil {
			undo()
			return
		}
		if len(n.store.cutOff) > 0 {
			n.store.forgetRestore(n.log)
		}
	}()
	if err := n.store.recoverPeers(rc, n.machine, n.trans); err != nil {
		return err
	}
	if n.cfg.Bootstrap.Alone {
		servers := raft.Configuration{Servers: []raft.Server{n.self()}}
		err := raft.BootstrapCluster(rc, n.store.logs, n.store.stable, n.store.snaps, n.trans, servers)
		if err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
			return fmt.Errorf("consensus: bootstrap: %w", err)
		}
	}
	n.received = make(chan raft.RPC)
	n.tasks.Go(func() { n.receive(n.trans.Consumer(), n.received) })
	if n.raft, err = raft.NewRaft(rc, n.machine, n.store.logs, n.store.stable, n.store.snaps, &transport{n.trans, n.cfg.NoPreVote, n.received}); err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	n.raft.RegisterObserver(raft.NewObserver(nil, false, n.noteLeader))
	n.restored = n.raft.AppliedIndex()
	n.running.Store(n.raft)
	n.store.snaps.started.Store(true)
	n.machine.started.Store(true)
	return nil
}

func (n *Node) self() raft.Server {
	return raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(n.cfg.NodeID), Address: raft.ServerAddress(n.cfg.Address)}
}

// resolver tells Raft the addresses that Config.Resolve returns, instead of those in the
// Raft configuration. When a server comes back with another address, the leader must reach
// it there before it can change the configuration.
type resolver struct{ n *Node }

// ServerAddr implements raft.ServerAddressProvider.
func (r resolver) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	cfg := &r.n.cfg
	if string(id) == cfg.NodeID {
		return raft.ServerAddress(cfg.Address), nil
	}
	configured := ""
	if running := r.n.running.Load(); running != nil {
		s, _ := serverWithID(running, string(id))
		configured = string(s.Address)
	}
	if addr, ok := cfg.Resolve(string(id), configured); ok {
		return raft.ServerAddress(addr), nil
	}
	return "", ErrUnknownServer
}

// Accept gives an incoming connection to Raft, which closes it in the end. The caller has
// read the first byte, 1, and has checked that the peer may speak Raft. Accept blocks until
// Raft takes the connection or the node stops.
func (n *Node) Accept(c net.Conn) { n.streams.handOver(c) }

// CloseConns closes all Raft connections. Raft opens new ones at once, with the current TLS
// settings.
func (n *Node) CloseConns() {
	n.trans.CloseStreams()
	n.streams.closeAll()
}

// Reload applies new settings. Raft cannot change the leader's lease while it runs, and the
// heartbeat timeout must not be shorter than the lease. A lower Multiplier therefore takes
// full effect only after a restart.
func (n *Node) Reload(s Settings) error {
	next := n.cfg
	next.Settings = s
	if err := next.check(); err != nil {
		return err
	}
	rc := next.raft(n.log)
	lease := n.cfg.raft(n.log).LeaderLeaseTimeout
	if n.store.journal != nil {
		n.store.journal.disk.minFree.Store(next.Settings.MinFreeDisk)
	}
	wanted := raft.ReloadableConfig{
		TrailingLogs: rc.TrailingLogs, SnapshotInterval: rc.SnapshotInterval, SnapshotThreshold: rc.SnapshotThreshold,
		HeartbeatTimeout: max(rc.HeartbeatTimeout, lease), ElectionTimeout: max(rc.ElectionTimeout, lease),
	}
	return n.tune(func(t *tuning) { t.wanted = wanted })
}

// Halted returns a channel that receives an error when the state machine cannot read a log
// entry, for example one of another program or of a newer version, or when the other servers have gone on without a snapshot that was
// restored here. The node then applies no more entries, and the caller must shut it down.
func (n *Node) Halted() <-chan error { return n.machine.halted }

// Raft returns the handle of the Raft library. Autopilot needs it.
func (n *Node) Raft() *raft.Raft { return n.raft }

// Stats returns Raft's counters as text. The command "lictor info" shows them in the group
// "raft".
func (n *Node) Stats() map[string]string { return n.raft.Stats() }

// Shutdown stops Raft. It returns when all goroutines of the node have ended and the log is
// closed. It may be called more than once, and without Start.
func (n *Node) Shutdown() {
	n.stop.Do(func() {
		n.cancel()
		if n.raft == nil { // the node has not started, so the files must stay as they are
			if n.trans != nil {
				n.trans.Close()
			}
			n.store.close()
			return
		}
		progress := n.progress()
		if err := n.raft.Shutdown().Error(); err != nil {
			n.log.Warn("Raft did not stop cleanly", "error", err)
		}
		n.trans.Close()
		n.tasks.Wait()
		if err := n.store.finish(progress); err != nil {
			n.log.Warn("the log was not closed cleanly", "error", err)
		}
		if err := writeAge(n.cfg.DataDir); err != nil {
			n.log.Warn("could not note that this server was seen", "error", err)
		}
	})
}

// stopped reports whether the node stops, or has stopped. Raft might take a command then, and never
// answer it.
func (n *Node) stopped() bool { return n.life.Err() != nil }

// waitFuture waits for the result of a Raft future, until ctx ends or the node stops. When
// Raft stops, it leaves some futures without a result.
func (n *Node) waitFuture(ctx context.Context, f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-n.life.Done():
	}
	select { // Raft is stopping; the other futures get their results now
	case err := <-done:
		return err
	case <-time.After(time.Second):
		return ErrShutdown
	}
}
