// Package gossip finds out which agents there are, and which are alive. What else their tags
// mean is left to package members. A Pool is one Serf instance with its keyring, its
// events, and the rules that say who may be a member. An agent has a LAN pool, and a
// server also has a WAN pool. The posture of a pool says how far it encrypts: plain,
// ready, sending or strict.
//
// The gossip key shows that a member belongs to the cluster. It does not show which
// member it is: everybody who holds the key can speak for any member. The package limits
// the damage that such lies can do, but cannot detect them. To identify a single node,
// use its certificate, as package rpc does.
package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/tlsutil"
)

// Member is a member of a pool.
type Member = serf.Member

// isServer reports whether a member says that it is a server.
func isServer(m Member) bool { return m.Tags["role"] == "consul" }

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
	Advertise        netip.AddrPort // port 0: the bound one
	Allowed          []netip.Prefix // who may talk to this pool; empty: everyone
	Timers           Timers
	SnapshotPath     string // "": none, and nothing is remembered
	RejoinAfterLeave bool
	ReconnectTimeout time.Duration // 0: 72 h
	// LeavePropagateDelay is how long a leave waits for others to hear of it;
	// 0: 3 s.
	LeavePropagateDelay time.Duration
	Keyring             KeyringConfig
	// KeyOf is the fingerprint of the gossip key that a member announces in its
	// tags, "" for none. It is a member's own word. nil: nobody announces any.
	KeyOf func(Member) string
	// Network has the pool's sockets; nil: the machine's.
	Network Network
	// Peer is the other datacenter of an Area pool.
	Peer string
	Log  hclog.Logger

	queryTimeoutMult int           // 0: Serf's
	broadcastTimeout time.Duration // 0: Serf's
	probes           probeNetwork  // nil: the machine's, whatever Network is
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

// ErrNoMember means that there is no member with the given name.
var ErrNoMember = errors.New("gossip: no such member")

var errLeaving = errors.New("gossip: this node leaves the pool, or has left it")

// Pool is one running pool. Its methods may be called from any goroutine. The
// caller of Open ends it with Shutdown, after Leave for a graceful end.
type Pool struct {
	cfg  Config // its Keyring is the one at the start
	log  hclog.Logger
	link *link
	out  outbox

	started   atomic.Pointer[serf.Serf] // nil until Serf has started
	delegates *memberlist.Config        // has the delegates that Serf has set
	leave     func() error
	// leaving is this node since it has begun to leave. If others remove it from the member list then, Serf
	// forgets it here, too, and panics when it is asked for it.
	leaving atomic.Pointer[Member]
	local   localAddress
	joined  joinTime
	doubted atomic.Bool   // somebody may see this node as leaving, so it has to say again that it has joined
	left    sync.Map      // name of a member that has left -> time.Time at which this node heard of it
	joining chan struct{} // full while Serf joins, and when this node leaves
	goes    chan struct{} // closed when this node leaves

	keying     sync.Mutex // held to change the link's encryption and the keyring file
	configured []byte     // the last key that was configured; keying guards it
	// markedUntried reports whether the marker says that no other member has used the keys. keying guards it.
	markedUntried bool
	rotating      sync.Mutex // held to change the keyrings of all members

	rejoinNow chan struct{} // makes maintain start rejoin

	loops sync.WaitGroup // only its own goroutines may add to it, because Shutdown waits for them
	stop  chan struct{}  // closed by Shutdown
	once  sync.Once
}

// Open binds the pool's port, starts Serf, and rejoins the members in its snapshot in the
// background. To join new members, use Join or RetryJoin. After an error no socket is left,
// and the keyring file and the marker are as before.
func Open(ctx context.Context, cfg Config) (_ *Pool, err error) {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	p := &Pool{
		cfg: cfg, log: cfg.Log, configured: cfg.Keyring.Key,
		joining: make(chan struct{}, 1), goes: make(chan struct{}), rejoinNow: make(chan struct{}, 1), stop: make(chan struct{}),
	}
	p.leave = sync.OnceValue(p.leaveOnce)
	keys, untried, err := cfg.loadKeys(p.log)
	if err != nil {
		return nil, err
	}
	var files []savedFile // without keys, none is written
	if keys != nil {
		if files, err = saveFiles(cfg.Keyring.Path, cfg.marker()); err != nil {
			return nil, err
		}
	}
	if p.link, err = listen(ctx, cfg, keys); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.link.close()
			p.loops.Wait()
			err = errors.Join(err, restoreFiles(files))
		}
	}()
	p.link.directory = &directory{members: p.Members, keyOf: cfg.KeyOf}
	p.link.untried.Store(untried)
	if err := errors.Join(cfg.secureDir(p.log), p.persist(keys, untried, cfg.Keyring.AllowPlaintext)); err != nil {
		return nil, fmt.Errorf("gossip %s: %w", cfg.Kind, err)
	}
	s, err := p.startSerf()
	if err != nil {
		return nil, err
	}
	p.started.Store(s)
	p.link.serve()
	p.loops.Go(p.maintain)
	p.loops.Go(p.pushPullAfterJoins)
	if !cfg.Server {
		p.loops.Go(p.seekServers)
	}
	primary, _ := p.Fingerprints()
	p.log.Info("pool started", "pool", cfg.Kind.String(), "addr", cfg.Bind, "posture", p.Posture(), "key", primary)
	return p, nil
}

// serf returns the pool's Serf. It must not be called before Open has returned.
func (p *Pool) serf() *serf.Serf { return p.started.Load() }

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

// reconnectOverride applies the tag rc_tm, with which a client says how long other
// members keep it after it has failed.
type reconnectOverride struct{}

func (reconnectOverride) ReconnectTimeout(m *serf.Member, def time.Duration) time.Duration {
	if d, err := time.ParseDuration(m.Tags["rc_tm"]); err == nil && d > 0 {
		return d
	}
	return def
}

// Members returns all known members, including those that have failed or left. While the
// pool starts, there are none.
func (p *Pool) Members() []Member {
	s := p.started.Load()
	if s == nil {
		return nil
	}
	return s.Members()
}

// others returns the other members that are alive, in random order.
func (p *Pool) others() []Member {
	list := slices.DeleteFunc(p.Members(), func(m Member) bool { return m.Status != serf.StatusAlive || m.Name == p.cfg.name() })
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

// LeftAt returns when this node heard that a member has left. It is zero if the member has not left.
func (p *Pool) LeftAt(name string) time.Time {
	at, _ := p.left.Load(name)
	t, _ := at.(time.Time)
	return t
}

// LocalMember returns this node as the pool sees it.
func (p *Pool) LocalMember() Member {
	if m := p.leaving.Load(); m != nil {
		return *m
	}
	return p.serf().LocalMember()
}

// NumAlive returns how many members are alive, including this one.
func (p *Pool) NumAlive() int { return p.serf().Memberlist().NumMembers() }

// chosen returns true at random. If all live members call it, it returns true for about n of them.
func (p *Pool) chosen(n int) bool { return rand.N(max(p.NumAlive(), 1)) < n }

// Leave tells the others that this node leaves and waits until they had time to
// hear of it, or ctx ends. It may be called more than once.
func (p *Pool) Leave(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- p.leave() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Shutdown stops the pool at once and returns when all it started has stopped.
// It may be called more than once.
func (p *Pool) Shutdown() error {
	p.once.Do(func() { close(p.stop) })
	err := p.serf().Shutdown()
	p.link.close()
	p.loops.Wait()
	p.out.close()
	return err
}

// Done returns a channel that is closed when Serf has stopped. Serf stops by itself on a
// client that has lost a conflict about its name.
func (p *Pool) Done() <-chan struct{} { return p.serf().ShutdownCh() }

// ForceLeave marks a failed member as left. With prune, the pool forgets it. A member
// that is alive contradicts, and stays. One that has just stopped is marked as left when
// the others notice that it has failed. The error is ErrNoMember if the name is unknown.
func (p *Pool) ForceLeave(node string, prune bool) error {
	s := p.serf()
	if !slices.ContainsFunc(s.Members(), func(m Member) bool { return m.Name == node }) {
		return ErrNoMember
	}
	if prune && !p.isAlive(node) {
		return s.RemoveFailedNodePrune(node)
	}
	return s.RemoveFailedNode(node)
}

// Leaving says whether this node leaves the pool, or has left it.
func (p *Pool) Leaving() bool {
	s := p.serf().State()
	return s == serf.SerfLeaving || s == serf.SerfLeft
}

// maxEventBytes is the size of the largest event, as it is sent. It fits into one packet. Only the sender
// checks it, so members with Serf's limit of 512 bytes receive such events, too.
const maxEventBytes = 1200

// UserEvent sends an event to all members. It returns an error if the event does not fit into a packet.
func (p *Pool) UserEvent(name string, payload []byte, coalesce bool) error {
	return p.serf().UserEvent(name, payload, coalesce)
}

// DefaultQueryParams are the parameters of a query to everybody.
func (p *Pool) DefaultQueryParams() *serf.QueryParam { return p.serf().DefaultQueryParams() }

// SetTags replaces this node's tags. It returns when they are in force; the others hear of them
// soon after. An error means that the old tags are still in force.
func (p *Pool) SetTags(tags map[string]string) error {
	s := p.serf()
	var err error
	for range tagAttempts {
		if s.State() != serf.SerfAlive { // memberlist would ignore the tags, and wait in vain for others to hear of them
			return errLeaving
		}
		if err = p.local.write(func() error { return s.SetTags(tags) }); err == nil || maps.Equal(p.LocalMember().Tags, tags) {
			// If the tags are those from before, and the news was not sent in time, that is no failure.
			return nil
		}
		// While it set the tags, memberlist contradicted a rumour about this node. It then
		// ignores the tags, because what it said last is newer.
	}
	return err
}

// tagAttempts is how often SetTags tries. An attempt that fails takes five seconds.
const tagAttempts = 3

// Stats returns Serf's counters, as text.
func (p *Pool) Stats() map[string]string {
	stats := p.serf().Stats()
	stats["encrypted"] = strconv.FormatBool(p.Encrypted())
	return stats
}

// Coordinate is the network coordinate of a node, if one is known.
func (p *Pool) Coordinate(node string) (*coordinate.Coordinate, bool) {
	s := p.serf()
	if node == p.cfg.name() {
		c, err := s.GetCoordinate()
		return c, err == nil
	}
	return s.GetCachedCoordinate(node)
}

// Encrypted reports whether the pool has a key.
func (p *Pool) Encrypted() bool { return p.Posture() != tlsutil.Plain }

// Posture returns how far the pool encrypts.
func (p *Pool) Posture() tlsutil.Posture { return p.link.encryption.Load().posture() }

// Verifies reports whether the pool refuses plaintext, and whether it encrypts what it
// sends. The postures do not have every combination.
func (p *Pool) Verifies() (incoming, outgoing bool) {
	e := p.link.encryption.Load()
	return e.refusesPlaintext(), e.encrypts()
}

// secureDir creates the folder of the pool's files with mode 0700, and the snapshot with
// mode 0600. Serf would create files that everybody can read. A keyring file that was copied
// here may have another mode, too.
func (c Config) secureDir(log hclog.Logger) error {
	for _, path := range []string{c.SnapshotPath, c.Keyring.Path} {
		if path == "" {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		st, err := os.Lstat(path)
		if err == nil && st.Mode()&os.ModeSymlink != 0 {
			return fmt.Errorf("gossip: %s is a symlink, which is not followed", path)
		}
		if path == c.Keyring.Path && err == nil && isExposed(st) {
			log.Warn("other users could read the gossip keys. If one of them may have done that, change the key: lictor keyring -rotate", "file", path, "mode", st.Mode())
			if err := restrict(path); err != nil {
				log.Warn("other users can still read the gossip keys: chmod 600 the file", "file", path, "error", err)
			}
		}
	}
	if c.SnapshotPath == "" {
		return nil
	}
	f, err := os.OpenFile(c.SnapshotPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), restrict(c.SnapshotPath))
}
