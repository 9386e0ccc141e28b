package gossip

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

// Kind is the kind of a pool.
type Kind uint8

// The LAN pool has all agents of one datacenter. The WAN pool has the servers of all
// datacenters, under the names "<node>.<datacenter>". The pool of a network area has the
// servers of two datacenters, under the same names.
const (
	LAN Kind = iota
	WAN
	Area
)

// LANOrWAN returns the kind that a flag, a parameter or a field named "wan" selects.
func LANOrWAN(wan bool) Kind {
	if wan {
		return WAN
	}
	return LAN
}

func (k Kind) String() string { return [...]string{"LAN", "WAN", "area"}[k] }

// Timers has settings of memberlist. A zero field stands for memberlist's default for the
// kind of pool.
type Timers struct {
	GossipNodes    int
	GossipInterval time.Duration
	ProbeInterval  time.Duration
	ProbeTimeout   time.Duration
	SuspicionMult  int
	RetransmitMult int
}

// Config describes a pool.
type Config struct {
	Kind             Kind
	Node             string // this node's name, without the datacenter
	NodeID           string
	Datacenter       string
	Server           bool
	Tags             map[string]string
	Bind             netip.AddrPort
	Advertise        netip.AddrPort // if its port is 0, the bound port is advertised
	Allowed          []netip.Prefix // the networks that may talk to this pool; empty: all
	Timers           Timers
	SnapshotPath     string // "": no snapshot, so the pool remembers no members across a restart
	RejoinAfterLeave bool
	ReconnectTimeout time.Duration // 0: 72 h
	// LeavePropagateDelay is how long Leave waits for the message to reach the other members; 0: 3 s.
	LeavePropagateDelay time.Duration
	Keyring             KeyringConfig
	// HadKeyPath is a file that exists while the pool has a key, and keeps the pool from starting without one. It belongs outside
	// the folder of the keyring, which may be in memory. "": no such file.
	HadKeyPath string
	// KeyOf returns the fingerprint of the gossip key that a member announces in its tags, or "" if it announces none.
	// The value is not verified. KeyOf may be nil.
	KeyOf func(Member) string
	// CallsFrom returns the source addresses that a member announces for its outgoing connections, besides its
	// advertised address. The result must depend on the tags alone. CallsFrom may be nil.
	CallsFrom func(Member) []netip.Addr
	// Flagged selects the members that Pool.FlaggedMembers returns. The result must depend on the tags alone. Flagged may be nil.
	Flagged func(Member) bool
	// Managed reports whether this node gets its key from the servers of its cluster. The advice for a refused peer is then a join
	// token. Managed may be nil.
	Managed func() bool
	// BufferBytes limits the memory for stream messages that have not arrived completely; 0: 128 MiB, which is also the maximum.
	BufferBytes int
	// Conns counts the streams of peers that are no members, together with the connections of an agent's other ports. It may be nil.
	Conns *connlimit.Conns
	// OnLimit learns of each refusal by a limit. It may be nil.
	OnLimit limit.Reporter
	// Network opens the pool's sockets; nil: the host's network.
	Network Network
	// Simulation is nil, except in tests of very many agents.
	Simulation Simulation
	// Peer is the other datacenter of an Area pool.
	Peer string
	Log  hclog.Logger

	// Only tests set the fields below.
	queryTimeoutMult int           // 0: Serf's default
	broadcastTimeout time.Duration // 0: Serf's default
	probes           probeNetwork  // opens the sockets of Probe; nil: the host's network, even if Network is set
}

// Defaults that differ from those of Serf and memberlist.
const (
	defaultReconnectTimeout = 72 * time.Hour
	defaultLeavePropagate   = 3 * time.Second
	minQueueDepth           = 4096
	queueDepthWarning       = 1_000_000
	wanGossipNodes          = 3
	eventBuffer             = 2048
)

// name returns this node's name in the pool.
func (c Config) name() string {
	if c.Kind != LAN {
		return c.Node + "." + c.Datacenter
	}
	return c.Node
}

// announced returns the address that this node announces to other members, as far as it is
// configured.
func (c Config) announced() netip.AddrPort {
	addr := c.Advertise.Addr()
	if !addr.IsValid() || addr.IsUnspecified() {
		addr = c.Bind.Addr()
	}
	return netip.AddrPortFrom(addr.Unmap(), cmp.Or(c.Advertise.Port(), c.Bind.Port()))
}

// Simulation sits between a pool and the other members, so that a test can run thousands of agents in one process. It
// may hide members from the pool. Otherwise the work of the process would grow with the square of the number of agents.
type Simulation interface {
	// Transport returns the transport that memberlist uses in place of link. Both carry plaintext: link encrypts and decrypts.
	Transport(link memberlist.NodeAwareTransport) memberlist.NodeAwareTransport
	// NumAlive returns how many members are alive, including those that the pool has not heard of.
	NumAlive() int
}
