// Package leader writes what gossip says about members into the catalog and the Raft configuration, which only the
// leader of a datacenter may do. It also ends sessions, deletes what is dead, and decides about the votes of the servers.
// Package gossip finds out who is alive, and package members reads their tags.
package leader

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	autopilot "github.com/hashicorp/raft-autopilot"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// Gossip is the part of a gossip pool that the leader needs. *gossip.Pool implements it.
type Gossip interface {
	Members() []serf.Member
	ForceLeave(node string, prune bool) error
	UserEvent(name string, payload []byte, coalesce bool) error
}

// Config configures a Leader. All fields are required, except those that may be nil or have a
// default.
type Config struct {
	Node       string // this server's name
	NodeID     string
	Datacenter string
	// Bootstrap means that this server was started with "bootstrap", to found a cluster
	// alone.
	Bootstrap bool
	LAN       Gossip
	// Remote returns the pools that also have servers of other datacenters: the WAN pool and those of
	// network areas. It may be nil.
	Remote func() []Gossip
	// Events subscribes to the events of the LAN pool. Events may be lost, because the
	// leader also checks all members from time to time.
	Events func() (events <-chan serf.Event, stop func())

	Raft *consensus.Node
	FSM  *fsm.FSM
	// Call calls a method of the server at addr.
	Call func(ctx context.Context, addr, method string, args, reply any) error
	// Autopilot has autopilot's first settings. The first leader of a cluster writes them
	// to the state.
	Autopilot wire.AutopilotConfig
	// CARoot creates the CA of a cluster that has none. If it is nil, the cluster gets no
	// CA.
	CARoot func() (*wire.CARoot, error)
	// Duties are those of other packages. Each runs until ctx ends with the leadership, or with a restore.
	Duties []func(ctx context.Context)
	// Ended is called when all duties have returned. It may be nil.
	Ended func()
	Log   hclog.Logger

	Times Times
}

// Times has the times of the leader's duties. Each field names its default, which
// replaces 0. Tests use shorter times.
type Times struct {
	Reconcile       time.Duration // between two checks of all members; 60s
	Retry           time.Duration // before the next check if one has failed; 3s
	Forget          time.Duration // before a node that is not in gossip is deleted; 5m
	Reconnect       time.Duration // before gossip forgets a failed member; 72h
	TombstoneTTL    time.Duration // before a tombstone is deleted; 15m
	TombstoneGrain  time.Duration // to which TombstoneTTL is rounded up; 30s
	CoordinateFlush time.Duration // between two writes of coordinates; 5s
	SessionRetry    time.Duration // first pause if a session could not be ended; 10s
	AutopilotLoop   time.Duration // between two decisions of autopilot about votes; 5s
	AutopilotHealth time.Duration // between two health checks of autopilot; 2s
}

func (t Times) withDefaults() Times {
	t.Reconcile = cmp.Or(t.Reconcile, time.Minute)
	t.Retry = cmp.Or(t.Retry, 3*time.Second)
	t.Forget = cmp.Or(t.Forget, 5*time.Minute)
	t.Reconnect = cmp.Or(t.Reconnect, 72*time.Hour)
	t.TombstoneTTL = cmp.Or(t.TombstoneTTL, 15*time.Minute)
	t.TombstoneGrain = cmp.Or(t.TombstoneGrain, 30*time.Second)
	t.CoordinateFlush = cmp.Or(t.CoordinateFlush, 5*time.Second)
	t.SessionRetry = cmp.Or(t.SessionRetry, 10*time.Second)
	t.AutopilotLoop = cmp.Or(t.AutopilotLoop, 5*time.Second)
	t.AutopilotHealth = cmp.Or(t.AutopilotHealth, autopilot.DefaultUpdateInterval)
	return t
}

// PoolEvents returns a function for Config.Events that subscribes to the events of p.
func PoolEvents(p *gossip.Pool) func() (<-chan serf.Event, func()) {
	return func() (<-chan serf.Event, func()) {
		sub := p.Subscribe(memberEvents)
		return sub.C, sub.Close
	}
}

// memberEvents is how many events can wait for the leader before events are lost.
const memberEvents = 256

// Leader does the work that only one server may do, while this server is the leader. It
// registers gossip members in the catalog, ends expired sessions, deletes tombstones, writes
// coordinates, and runs autopilot. Any goroutine may call its methods. While this server is
// not the leader, they do nothing.
type Leader struct {
	cfg        Config
	log        hclog.Logger
	sessions   *sessionTimers
	tombstones *tombstones
	coords     *coordinates
	rooms      *rooms
	pilot      *pilot
	autopilot  *autopilot.Autopilot
	size       stateSize         // belongs to Measure
	gone       map[string]string // the lost servers that have a gauge; belongs to Measure
	restart    chan struct{}     // has a value after the state was replaced
	gaveWay    []time.Time       // belongs to giveWay

	added  sync.Map                  // when this leader has added a server to the cluster, by ID
	noting sync.Mutex                // held while the note about lost servers is changed, or a server in it is removed
	since  atomic.Pointer[time.Time] // when the duties began; nil while this server does not lead
}

// New returns a Leader. It does nothing until Run is called.
func New(cfg Config) *Leader {
	cfg.Times = cfg.Times.withDefaults()
	if cfg.Ended == nil {
		cfg.Ended = func() {}
	}
	if cfg.Remote == nil {
		cfg.Remote = func() []Gossip { return nil }
	}
	l := &Leader{cfg: cfg, log: cfg.Log.Named("leader"), restart: make(chan struct{}, 1), rooms: newRooms()}
	l.sessions = &sessionTimers{l: l, slots: make(chan struct{}, sessionWriters), ending: map[string]bool{}}
	l.tombstones = &tombstones{l: l, wake: make(chan struct{}, 1)}
	l.coords = &coordinates{l: l}
	l.pilot = &pilot{l: l}
	l.autopilot = autopilot.New(pilotRaft{cfg.Raft.Raft()}, l.pilot,
		autopilot.WithLogger(pilotLog{cfg.Log}),
		autopilot.WithReconcileInterval(cfg.Times.AutopilotLoop),
		autopilot.WithUpdateInterval(cfg.Times.AutopilotHealth))
	return l
}

// Run does the leader's duties whenever this server is the leader. It returns when ctx has
// ended and the duties have stopped.
func (l *Leader) Run(ctx context.Context) error {
	var follower sync.WaitGroup
	defer follower.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	follower.Go(func() { l.followConsul(ctx) })
	l.cfg.Raft.Lead(ctx, func(ctx context.Context) {
		for ctx.Err() == nil {
			l.lead(ctx)
		}
	})
	return nil
}

// Restored restarts the duties. Call it after a snapshot was restored, because the duties
// depend on the state.
func (l *Leader) Restored() {
	select {
	case l.restart <- struct{}{}:
	default:
	}
}

// lead does the duties until ctx ends or Restored is called.
func (l *Leader) lead(ctx context.Context) {
	if l.giveWay(ctx) {
		<-ctx.Done()
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.log.Info("this server leads now", "node", l.cfg.Node)
	l.since.Store(new(time.Now()))
	defer l.since.Store(nil)
	defer l.added.Clear()
	metrics.SetGauge([]string{"server", "isLeader"}, 1)
	if err := l.cfg.LAN.UserEvent(wire.ElectedEvent, []byte(l.cfg.Node), false); err != nil {
		l.log.Warn("could not tell the members who leads", "error", err)
	}
	if len(l.needFormat1()) > 0 {
		l.cfg.FSM.BeginFormat1()
	}
	if err := l.seedAutopilot(ctx); err != nil && ctx.Err() == nil {
		l.log.Error("could not write autopilot's first configuration", "error", err)
	}
	duties := append([]func(context.Context){
		l.seedCA, l.endFormat1, l.reconcileMembers, l.sessions.run, l.tombstones.run, l.coords.run,
		l.leaveFullDisk, l.nameSilentVoters, l.watchLost, l.runAutopilot,
	}, l.cfg.Duties...)
	if l.state().MayGoBack() { // before the duties look
		duties = append(duties, l.awaitTakeover)
	}
	var tasks sync.WaitGroup
	for _, duty := range duties {
		tasks.Go(func() { duty(ctx) })
	}
	select {
	case <-ctx.Done():
		l.log.Info("this server is no longer the leader", "node", l.cfg.Node)
	case <-l.restart:
	}
	cancel()
	tasks.Wait()
	l.cfg.Ended()
}

// state returns the current store. A restore replaces it.
func (l *Leader) state() *state.Store { return l.cfg.FSM.State() }

func (l *Leader) apply(ctx context.Context, t fsm.MessageType, msg any) error {
	_, err := l.cfg.Raft.Apply(ctx, t, msg)
	return err
}

// seedRetryMax is the longest pause between two attempts to make the CA.
const seedRetryMax = 5 * time.Minute

// seedCA creates the cluster's CA when there is none, and nobody can go back to Consul any more. It returns when the cluster has
// one, or when ctx ends.
func (l *Leader) seedCA(ctx context.Context) {
	for pause := l.cfg.Times.Retry; l.cfg.CARoot != nil && ctx.Err() == nil; pause = min(2*pause, seedRetryMax) {
		ws := state.NewWatchSet()
		_, roots := l.state().CARoots(ws) // without a CA, the end of a takeover wakes ws, too
		if len(roots) > 0 {
			return
		}
		if l.state().MayGoBack() {
			ws.WatchCtx(ctx)
			continue
		}
		root, err := l.cfg.CARoot()
		if err == nil {
			err = l.apply(ctx, fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}})
		}
		if err == nil || ctx.Err() != nil {
			return
		}
		l.log.Error("could not make the cluster's CA, will try again", "error", err)
		wait, cancel := context.WithTimeout(ctx, pause)
		ws.WatchCtx(wait)
		cancel()
	}
}
