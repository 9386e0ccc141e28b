package servertest

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Cluster simulates the consensus of some servers. Each entry is applied at once to all
// servers that do not have FakeRaft.Deaf set.
type Cluster struct {
	mu        sync.Mutex // guards the fields below, and the fields of each FakeRaft
	index     uint64
	elections uint64    // number of calls of Lead
	Leader    *FakeRaft // nil if there is none
	nodes     []*FakeRaft

	leaderChanged sleep.Signal // raised by Lead
}

// Lead makes a node the leader. If n is nil, there is no leader.
func (c *Cluster) Lead(n *FakeRaft) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Leader = n
	c.elections++
	c.leaderChanged.Raise()
}

// SkipTo gives the next entry the Raft index after index. It is for stores that a test has filled without the log.
func (c *Cluster) SkipTo(index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = index
}

// ErrDiskFull is the result of FakeRaft.DiskFullError.
var ErrDiskFull = errors.New("no room")

// FakeRaft is a server's view of the cluster. It is a call.Consensus and a
// server.Duties.
type FakeRaft struct {
	Cluster *Cluster
	FSM     *fsm.FSM
	ID      string
	Addr    string

	catalogLock *consensus.CatalogLock

	// Cluster.mu guards the fields below: see Locked.
	NotReady    bool                     // ReadyForConsistentReads returns false
	NoLease     bool                     // no majority has answered this leader lately
	Early       bool                     // this server has not caught up since its start
	Crashed     bool                     // this server has crashed, so it does not know which entries are committed
	Deaf        bool                     // this server receives no entries
	CutOff      bool                     // this server knows no leader, whoever leads
	Lags        bool                     // this server is behind, if another one leads
	Refuse      error                    // result of VerifyLeader
	Hangs       bool                     // VerifyLeader does not return
	Cancelable  bool                     // Apply returns when its context ends, and the write goes on
	Verified    int                      // number of calls of VerifyLeader
	Applies     int                      // number of entries that were committed through this server
	Applied     uint64                   // index of the last entry that this server has applied
	Contact     time.Duration            // result of Age on a follower
	BeforeApply func()                   // called when Apply begins, without the lock
	AfterApply  func()                   // called before Apply returns, without the lock
	Sessions    map[string]time.Duration // the TTLs of the sessions that have a timer, by ID
	Coordinates []*wire.CoordinateUpdateRequest
	Pressure    storage.DiskPressure // result of DiskPressure
	members     []serf.Member        // the members that this server sees in gossip
	Operators   Operators
}

// NewFakeRaft adds a server with an empty state to c.
func NewFakeRaft(t testing.TB, c *Cluster, id string) *FakeRaft {
	t.Helper()
	f := fsm.New(hclog.NewNullLogger())
	n := &FakeRaft{catalogLock: consensus.NewCatalogLock(), Cluster: c, FSM: f, ID: id, Sessions: map[string]time.Duration{}}
	n.Operators.raft = n
	c.nodes = append(c.nodes, n)
	return n
}

// Locked calls fn with Cluster.mu held, so that fn may use the fields of n.
func (n *FakeRaft) Locked(fn func()) {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	fn()
}

// See replaces the members that the server sees in gossip.
func (n *FakeRaft) See(members ...serf.Member) { n.Locked(func() { n.members = members }) }

// Members returns the members that the server sees in gossip.
func (n *FakeRaft) Members() (list []serf.Member) {
	n.Locked(func() { list = slices.Clone(n.members) })
	return list
}

// Servers returns the Raft configuration: see Operators.SetServers.
func (n *FakeRaft) Servers() (list []raft.Server) {
	n.Operators.mu.Lock()
	defer n.Operators.mu.Unlock()
	for _, s := range n.Operators.Servers {
		suffrage := raft.Nonvoter
		if s.Voter {
			suffrage = raft.Voter
		}
		list = append(list, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Address), Suffrage: suffrage})
	}
	return list
}

func (n *FakeRaft) IsLeader() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return n.Cluster.Leader == n
}

func (n *FakeRaft) Leader() (addr, id string) {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.Cluster.Leader == nil || n.CutOff {
		return "", ""
	}
	return n.Cluster.Leader.Addr, n.Cluster.Leader.ID
}

func (n *FakeRaft) LeaderChanged() <-chan struct{} { return n.Cluster.leaderChanged.Next() }

// Apply encodes a request into log entries, and applies them. A request may need no entry, or several. If the leadership ends
// after the first entry, the request may have taken effect in part, and the error is consensus.ErrLeadershipLost.
func (n *FakeRaft) Apply(ctx context.Context, t fsm.MessageType, msg any) (any, error) {
	var cancelable bool
	n.Locked(func() { cancelable = n.Cancelable })
	if !cancelable {
		return n.applyRequest(t, msg)
	}
	var result any
	applied := make(chan error, 1)
	go func() {
		var err error
		result, err = n.applyRequest(t, msg)
		applied <- err
	}()
	select {
	case err := <-applied:
		return result, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (n *FakeRaft) applyRequest(t fsm.MessageType, msg any) (any, error) {
	if use := fsm.CatalogUseOf(t, msg); use != fsm.LeavesCatalog {
		release, _ := n.catalogLock.Acquire(context.Background(), use) // this context never ends
		defer release()
	}
	prepared, err := n.FSM.Encode(t, msg)
	if err != nil {
		return nil, err
	}
	if len(prepared.Entries) == 0 {
		return prepared.Answer, nil
	}
	var result any
	for appliedEntries, data := range prepared.Entries {
		result, err = n.applyIn(prepared.Term, data)
		if appliedEntries > 0 && errors.Is(err, wire.ErrNoLeader) {
			return nil, consensus.ErrLeadershipLost
		}
		if err != nil {
			return nil, err
		}
	}
	if prepared.Decided { // the leader has evaluated the request before writing it
		return prepared.Answer, nil
	}
	return result, nil
}

func (n *FakeRaft) ApplyEntry(_ context.Context, data []byte) (any, error) { return n.applyIn(0, data) }

// applyIn applies an entry. If term is not 0, it must be the current one.
func (n *FakeRaft) applyIn(term uint64, data []byte) (any, error) {
	n.Cluster.mu.Lock()
	if before := n.BeforeApply; before != nil {
		n.Cluster.mu.Unlock()
		before()
		n.Cluster.mu.Lock()
	}
	if n.Cluster.Leader != n || term != 0 && term != n.Cluster.term() {
		n.Cluster.mu.Unlock()
		return nil, wire.ErrNoLeader
	}
	n.Cluster.index++
	n.Applies++
	var result any
	for _, other := range n.Cluster.nodes {
		if other.Deaf && other != n {
			continue
		}
		r := other.FSM.Apply(&raft.Log{Index: n.Cluster.index, Type: raft.LogCommand, Data: data})
		other.Applied = n.Cluster.index
		if other == n {
			result = r
		}
	}
	after := n.AfterApply
	n.Cluster.mu.Unlock()
	if after != nil {
		after()
	}
	if err, ok := result.(error); ok {
		return nil, err
	}
	return result, nil
}

func (n *FakeRaft) VerifyLeader(ctx context.Context) error {
	n.Cluster.mu.Lock()
	n.Verified++
	hangs, refuse := n.Hangs, n.Refuse
	n.Cluster.mu.Unlock()
	if hangs {
		<-ctx.Done()
	}
	return refuse
}

func (n *FakeRaft) ReadyForConsistentReads() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return !n.NotReady
}

func (n *FakeRaft) ReadyTerm() (term, committed uint64) {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.NotReady || n.Cluster.Leader != n {
		return 0, 0
	}
	return n.Cluster.term(), n.Cluster.index
}

func (c *Cluster) term() uint64 { return c.elections + 1 }

func (n *FakeRaft) HoldsLease() bool {
	n.Cluster.mu.Lock()
	expired := n.NoLease
	n.Cluster.mu.Unlock()
	return !expired && n.IsLeader()
}

func (n *FakeRaft) Behind() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return n.Lags && n.Cluster.Leader != nil && n.Cluster.Leader != n
}

func (n *FakeRaft) Age() time.Duration {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	if n.Cluster.Leader == n {
		return 0
	}
	if n.Crashed {
		return math.MaxInt64
	}
	return n.Contact
}

func (n *FakeRaft) AppliedIndex() (index uint64) {
	n.Locked(func() { index = n.Applied })
	return index
}

func (n *FakeRaft) CaughtUp() bool {
	n.Cluster.mu.Lock()
	defer n.Cluster.mu.Unlock()
	return !n.Early
}

func (n *FakeRaft) ResetSession(id string, ttl time.Duration) {
	n.Locked(func() { n.Sessions[id] = ttl })
}

// RenewSession fails for a session that is not in Sessions.
func (n *FakeRaft) RenewSession(id string, ttl time.Duration) (renewed bool) {
	n.Locked(func() {
		if _, renewed = n.Sessions[id]; renewed {
			n.Sessions[id] = ttl
		}
	})
	return renewed
}

func (n *FakeRaft) DiskPressure() (pressure storage.DiskPressure) {
	n.Locked(func() { pressure = n.Pressure })
	return pressure
}
func (n *FakeRaft) DiskFullError() error   { return ErrDiskFull }
func (n *FakeRaft) ClearSession(id string) { n.Locked(func() { delete(n.Sessions, id) }) }
func (n *FakeRaft) UpdateCoordinate(req *wire.CoordinateUpdateRequest) {
	n.Locked(func() { n.Coordinates = append(n.Coordinates, req) })
}

// Sink is a raft.SnapshotSink in memory.
type Sink struct{ bytes.Buffer }

func (s *Sink) ID() string    { return "snapshot" }
func (s *Sink) Cancel() error { return nil }
func (s *Sink) Close() error  { return nil }

var _ raft.SnapshotSink = (*Sink)(nil)
