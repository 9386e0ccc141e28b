package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
)

// Config configures a Node. NodeID, Address, FSM and Dial are required.
type Config struct {
	NodeID string
	// Address is the advertised ip:port of this server's RPC port.
	Address string
	FSM     raft.BatchingFSM
	// Encode returns the log entries for a request. If FSM is an *fsm.FSM, the default is its method Encode.
	Encode func(t fsm.MessageType, msg any) (*fsm.Prepared, error)
	// MaySnapshot returns an error while the running node must take no snapshot. It may be nil.
	MaySnapshot func() error
	// Dial opens a Raft connection to the server at addr. It is called from any
	// goroutine.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Resolve returns the current address of the server with this id, or false if it does not know the server. configuredAddr
	// is the address in the Raft configuration, and may be "". If Resolve is nil, the node uses the configured addresses.
	Resolve func(id, configuredAddr string) (addr string, ok bool)

	// NoPreVote reports whether a server is too old to understand pre-vote requests. It may be nil.
	NoPreVote func(id string) bool
	// ElectionTimeoutOf returns the election timeout that another server announces (see Settings.ElectionTimeout), or 0 if
	// that server announces none. If ElectionTimeoutOf is nil, all servers are assumed to have this server's timeout.
	ElectionTimeoutOf func(id string) time.Duration
	// Foreign reports whether the server at addr, which is not in the Raft configuration, may belong to another cluster.
	// It may be nil.
	Foreign func(addr string) bool
	// LastIndex asks the leader at addr for the last index of its log (Status.RaftStats), to
	// find out when this server has caught up. If LastIndex is nil, the server only has to apply its own log.
	LastIndex func(ctx context.Context, addr string) (uint64, error)
	// CheckDisk calls Node.CheckDisk on the server at addr, or returns errors.ErrUnsupported if that server has no such method.
	// If it is nil, a leader whose disk hangs knows of no better server, and stays.
	CheckDisk func(ctx context.Context, addr string) error
	// LastContactThreshold returns the silence after which autopilot counts a follower as unhealthy. It may be nil.
	LastContactThreshold func() time.Duration

	Bootstrap Bootstrap
	Settings  Settings
	// Dev shortens the timers of elections. It is for a single server that runs with -dev.
	Dev             bool
	PreVoteDisabled bool
	// Passive turns off fast failover and all reactions to a bad disk, so that the node waits as Consul does. Tests compare against it.
	Passive bool
	Log     hclog.Logger // may be nil

	// The remaining fields are passed on to storage.Config, which explains them.
	DataDir                   string // "" keeps the log and the snapshots in memory
	CheckEntry, CheckSnapshot func([]byte) error
	Checked                   func(storage.StoredLog) error
	SnapshotLoaded            func(index uint64)
	SegmentSize               int
	NoLogCache                bool
	Bolt                      storage.BoltSettings
	DiskUsage                 func(dir string) (free, total uint64, err error)
	Wrap                      storage.Wrappers
	RejoinAgeMax              time.Duration
}

// Settings are the settings that Node.Reload can change while the node runs. Each field
// names its configuration key and the default, which replaces 0.
type Settings struct {
	Multiplier        int           // performance.raft_multiplier; see ElectionTimeout
	SnapshotThreshold uint64        // raft_snapshot_threshold; 16384 entries
	SnapshotInterval  time.Duration // raft_snapshot_interval; 30s
	TrailingLogs      uint64        // raft_trailing_logs; 10240 entries
	MinFreeDisk       int64         // raft_min_free_disk_mb, in bytes, or storage.AsMuchAsNeeded; 0 means no limit (see Node.DiskPressure)
}

func (s Settings) withDefaults() Settings {
	s.SnapshotThreshold = cmp.Or(s.SnapshotThreshold, 16384)
	s.SnapshotInterval = cmp.Or(s.SnapshotInterval, 30*time.Second)
	s.TrailingLogs = cmp.Or(s.TrailingLogs, 10240)
	return s
}

// ElectionTimeout returns how long a leader may be silent before its followers try to replace it: Multiplier seconds, or
// one second if Multiplier is not set. This is the timeout of this package's fast failover (see leaderwatch.go). The
// library has its own timers, which are at least as long (see Config.raft).
func (s Settings) ElectionTimeout() time.Duration {
	return time.Duration(cmp.Or(s.Multiplier, 1)) * heartbeatTimeout
}

// assumedTimeout returns the election timeout of a voter that announces none, or 0 to leave elections among such voters to Raft's timers.
// An operator who has made Consul's timers shorter than their default has done that on all servers.
func (s Settings) assumedTimeout() time.Duration {
	if s.Multiplier == 0 || s.Multiplier >= consulMultiplier {
		return 0
	}
	return s.ElectionTimeout()
}

// ElectionTimeout returns the election timeout that this server announces to the other servers. It is 0 if fast failover
// is off, so that only Raft's own timers detect a lost leader.
func (c *Config) ElectionTimeout() time.Duration {
	if c.Dev || c.PreVoteDisabled || c.Passive {
		return 0
	}
	return c.Settings.ElectionTimeout()
}

// Bootstrap says how to create a new cluster. With the zero value the node waits until the leader of an existing
// cluster adds it.
type Bootstrap struct {
	// Alone is the setting bootstrap. It creates a cluster of this server alone, unless the server already has Raft state.
	Alone bool
	// Expect is bootstrap_expect: the number of servers that create the cluster together. 0 and 1 turn this off.
	Expect int
	// Servers returns the servers of this datacenter that are alive in gossip, including this one. Required with Expect.
	// If Servers is nil, a server with Alone does not check whether a cluster exists already.
	Servers func() []Candidate
	// Searching returns why the result of Servers may still be incomplete, or "" once it is complete. It may be nil.
	Searching func() string
	// ReachedAll reports whether each address of retry_join has answered. It is nil if there are none.
	ReachedAll func() bool
	// Peers asks the server at addr for its Raft peers (Status.Peers). Required
	// with Servers.
	Peers func(ctx context.Context, addr string) ([]string, error)
}

// Candidate is a server that could take part in the bootstrap of a cluster.
type Candidate struct {
	ID, Name, Addr string
	Expect         int  // its bootstrap_expect, or 0
	Alone          bool // whether it bootstraps a cluster of its own
	Empty          bool // whether it announces that it has no data
	Unfit          bool // it is asked whether it is in a cluster, but takes no part in a bootstrap
	// MayBeReplacement means that it has no bootstrap_expect, and that an address of its retry_join has not answered.
	MayBeReplacement bool
}

// Errors that callers can test for. After ErrLeadershipLost, the caller cannot know whether a
// write was applied.
var (
	// ErrLeadershipLost means that this server lost the leadership during a write.
	ErrLeadershipLost = raft.ErrLeadershipLost
	// ErrShutdown means that the node has stopped.
	ErrShutdown = raft.ErrRaftShutdown
	// ErrEntryTooLarge means that a command is too large for the log. Nothing was done.
	ErrEntryTooLarge = errors.New("command too large for the log")
	// ErrUnknownServer means that the server is not in the Raft configuration.
	ErrUnknownServer = errors.New("no such server in the Raft configuration")
)

// check validates the configuration and fills in the defaults.
func (c *Config) check() error {
	canAskServers := c.Bootstrap.Servers != nil && c.Bootstrap.Peers != nil
	switch {
	case c.NodeID == "":
		return errors.New("consensus: a server needs a node id")
	case c.FSM == nil || c.Dial == nil:
		return errors.New("consensus: no state machine, or no way to dial")
	case c.Settings.Multiplier < 0 || c.Settings.Multiplier > 10:
		return fmt.Errorf("consensus: raft_multiplier is %d, must be 1 to 10", c.Settings.Multiplier)
	case c.Bootstrap.Expect > 1 && !canAskServers:
		return errors.New("consensus: bootstrap_expect without a list of servers")
	}
	if _, _, err := net.SplitHostPort(c.Address); err != nil {
		return fmt.Errorf("consensus: address %q: %w", c.Address, err)
	}
	if c.Log == nil {
		c.Log = hclog.NewNullLogger()
	}
	c.Settings = c.Settings.withDefaults()
	if machine, ok := c.FSM.(*fsm.FSM); ok && c.Encode == nil {
		c.Encode = machine.Encode
	}
	return nil
}

// storage returns the configuration of the log and the snapshots.
func (c *Config) storage() storage.Config {
	return storage.Config{
		NodeID: c.NodeID, Address: c.Address, DataDir: c.DataDir, Log: c.Log,
		CheckEntry: c.CheckEntry, CheckSnapshot: c.CheckSnapshot, Checked: c.Checked, SnapshotLoaded: c.SnapshotLoaded,
		SegmentSize: c.SegmentSize, NoLogCache: c.NoLogCache, Bolt: c.Bolt, DiskUsage: c.DiskUsage, Wrap: c.Wrap,
		RejoinAgeMax: c.RejoinAgeMax, MinFreeDisk: c.Settings.MinFreeDisk,
	}
}

// Raft's timers and sizes. heartbeatTimeout and leaseTimeout are multiplied by raft_multiplier, or by consulMultiplier
// if that is not set. The last three timers are for -dev, and are not multiplied.
const (
	heartbeatTimeout = time.Second
	leaseTimeout     = 500 * time.Millisecond
	commitTimeout    = 50 * time.Millisecond
	consulMultiplier = 5
	maxAppend        = 64

	devHeartbeat = 100 * time.Millisecond
	devLease     = 50 * time.Millisecond
	devCommit    = 5 * time.Millisecond
)

// raft returns the configuration of the Raft library.
func (c *Config) raft(log hclog.Logger) *raft.Config {
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(c.NodeID)
	rc.Logger = raftLogger{log, time.Now()}
	rc.PreVoteDisabled = c.PreVoteDisabled
	rc.NoLegacyTelemetry = true
	// A leader that is removed from the cluster goes on as a follower without a vote. It can
	// be added again without a restart.
	rc.ShutdownOnRemove = false
	rc.MaxAppendEntries = maxAppend
	rc.BatchApplyCh = true
	multiplier := time.Duration(cmp.Or(c.Settings.Multiplier, consulMultiplier))
	rc.HeartbeatTimeout, rc.ElectionTimeout = heartbeatTimeout*multiplier, heartbeatTimeout*multiplier
	rc.LeaderLeaseTimeout, rc.CommitTimeout = leaseTimeout*multiplier, commitTimeout
	if usesFastFailover := c.ElectionTimeout() > 0; usesFastFailover {
		// This package decides how long to wait (see electioncost.go). Raft's timers are only the last resort, so raft_multiplier does not
		// shorten them, and the lease is as long as Raft permits.
		lastResort := heartbeatTimeout * max(multiplier, consulMultiplier)
		rc.HeartbeatTimeout, rc.ElectionTimeout, rc.LeaderLeaseTimeout = lastResort, lastResort, lastResort
		rc.CommitTimeout = commitTimeout / 2 // an idle leader adds a pause: see idleleader.go
	}
	if c.Dev {
		rc.HeartbeatTimeout, rc.ElectionTimeout = devHeartbeat, devHeartbeat
		rc.LeaderLeaseTimeout, rc.CommitTimeout = devLease, devCommit
	}
	rc.SnapshotThreshold = c.Settings.SnapshotThreshold
	rc.SnapshotInterval = c.Settings.SnapshotInterval
	rc.TrailingLogs = c.Settings.TrailingLogs
	return rc
}
