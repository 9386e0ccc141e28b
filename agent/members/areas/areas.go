// Package areas runs the gossip pools that a server has besides LAN and WAN: one for each network area.
// An area links the servers of two datacenters, and its traffic uses only their RPC ports. Each datacenter creates its
// side of an area, and stores it in Raft. Package cluster has the RPC methods for that.
package areas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/loglimit"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Set. All fields are required, except DataDir, Allowed and those of gossip.Config
// that have defaults.
type Config struct {
	Node, NodeID, Datacenter string
	Addr                     netip.AddrPort // of this server's RPC port, as servers of other datacenters reach it
	Allowed                  []netip.Prefix
	Timers                   gossip.Timers
	RejoinAfterLeave         bool
	ReconnectTimeout         time.Duration
	RetryInterval            time.Duration // between two rounds of joining; see gossip.RetryOptions
	DataDir                  string        // "": nothing is remembered

	LAN   *gossip.Pool
	Conns *rpc.Pool
	TLS   *tlsutil.Configurator
	Tags  func() map[string]string // what this server announces in an area
	// Changed is called when the members of an area have changed.
	Changed func()
	Log     hclog.Logger
}

// Set is the areas of this server. Its methods may be called from any goroutine. A nil Set has no
// areas.
type Set struct {
	cfg    Config
	log    hclog.Logger
	limit  loglimit.Limiter
	wanted chan []*wire.Area

	mu     sync.Mutex       // guards the fields below
	links  map[string]*Link // by the other datacenter
	closed bool

	leaving sync.WaitGroup // areas that were deleted; grows only while closed is false
}

// New returns a Set without areas. Use adds them.
func New(cfg Config) *Set {
	return &Set{cfg: cfg, log: cfg.Log, wanted: make(chan []*wire.Area, 1), links: map[string]*Link{}}
}

// Link is this server's side of one area.
type Link struct {
	Pool *gossip.Pool // set before others see the Link; see servers

	s     *Set
	net   *network
	mu    sync.Mutex // guards the fields below, and setting Pool
	area  wire.Area
	named map[netip.Addr]bool // the addresses in RetryJoin
	again chan struct{}       // has a value if the addresses to join have changed

	life   context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
}

// Area returns the area as this datacenter has created it.
func (l *Link) Area() wire.Area {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.area
}

// Encrypts reports whether this server uses TLS for the connections that it opens.
func (l *Link) Encrypts() bool { return l.Area().UseTLS || l.s.cfg.TLS.RPC().VerifyOutgoing }

// Links returns all areas, ordered by the other datacenter.
func (s *Set) Links() []*Link {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.links), func(a, b *Link) int { return strings.Compare(a.Area().PeerDatacenter, b.Area().PeerDatacenter) })
}

// Members returns the members of all areas.
func (s *Set) Members() (all []serf.Member) {
	for _, l := range s.Links() {
		all = append(all, l.Pool.Members()...)
	}
	return all
}

// Use makes the Set have exactly these areas. Run does it.
func (s *Set) Use(list []*wire.Area) {
	select {
	case <-s.wanted: // older
	default:
	}
	s.wanted <- list
}

// openRetry is the time after which Run tries again to open an area.
const openRetry = 5 * time.Second

// Run opens and closes areas as Use says, until ctx ends. Shutdown stops them. Use must not be called from
// several goroutines.
func (s *Set) Run(ctx context.Context) error {
	var list []*wire.Area
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case list = <-s.wanted:
		case <-retry:
		}
		if retry = nil; !s.apply(list) {
			retry = time.After(openRetry)
		}
	}
}

// apply returns false if an area could not be opened.
func (s *Set) apply(list []*wire.Area) (complete bool) {
	complete = true
	for _, l := range s.Links() {
		if !slices.ContainsFunc(list, func(a *wire.Area) bool { return a.ID == l.Area().ID }) {
			s.remove(l)
		}
	}
	for _, area := range list {
		s.mu.Lock()
		l := s.links[area.PeerDatacenter]
		s.mu.Unlock()
		if l != nil {
			l.update(*area)
			continue
		}
		l, err := s.open(*area)
		if err != nil {
			s.log.Error("could not open a network area, will try again", "peer_datacenter", area.PeerDatacenter, "error", err)
			complete = false
			continue
		}
		l.start()
		s.mu.Lock()
		closed := s.closed
		if !closed {
			s.links[area.PeerDatacenter] = l
		}
		s.mu.Unlock()
		if closed {
			l.stop()
			return true
		}
	}
	s.cfg.Changed()
	return complete
}

// remove begins to leave an area. After Shutdown has begun, that stops the area.
func (s *Set) remove(l *Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		delete(s.links, l.Area().PeerDatacenter)
		s.leaving.Go(func() { s.forget(l) })
	}
}

func (s *Set) open(area wire.Area) (*Link, error) {
	l := &Link{s: s, net: newNetwork(), area: area, again: make(chan struct{}, 1)}
	l.life, l.cancel = context.WithCancel(context.Background())
	l.net.encrypts, l.net.member = l.Encrypts, l.isMember
	l.net.dial = func(ctx context.Context, addr string, kind byte) (net.Conn, error) {
		return l.dial(ctx, addr, kind, l.Area().UseTLS)
	}
	l.net.failed = func(addr string, err error) {
		if errors.Is(err, ErrRefused) && s.limit.Allow("refused", addr) {
			s.log.Warn("a server refuses this network area", "peer_datacenter", area.PeerDatacenter, "addr", addr, "reason", err)
		}
	}
	pc := gossip.Config{
		SnapshotPath: s.snapshotPath(area.ID),
		Kind:         gossip.Area, Peer: area.PeerDatacenter, Node: s.cfg.Node, NodeID: s.cfg.NodeID, Datacenter: s.cfg.Datacenter, Server: true,
		Tags: s.cfg.Tags(), Bind: s.cfg.Addr, Advertise: s.cfg.Addr, Allowed: s.cfg.Allowed, Timers: s.cfg.Timers,
		RejoinAfterLeave: s.cfg.RejoinAfterLeave, ReconnectTimeout: s.cfg.ReconnectTimeout,
		Network: l.net, Log: s.log.With("peer_datacenter", area.PeerDatacenter),
	}
	pool, err := gossip.Open(l.life, pc)
	if err != nil {
		l.cancel()
		l.net.close()
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Pool = pool
	return l, nil
}

// dial opens a connection of a kind to the server at addr.
func (l *Link) dial(ctx context.Context, addr string, kind byte, useTLS bool) (net.Conn, error) {
	open := l.s.cfg.Conns.Dial
	if useTLS {
		open = l.s.cfg.Conns.DialVerified
	}
	c, err := open(ctx, rpc.Target{Addr: addr, Datacenter: l.datacenterAt(addr), Name: addr}, rpc.ByteGossip)
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := greet(c, greeting{kind, l.s.cfg.Datacenter, l.Area().PeerDatacenter}); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// snapshotPath returns the file in which an area's pool remembers its members, or "".
func (s *Set) snapshotPath(id string) string {
	if s.cfg.DataDir == "" {
		return ""
	}
	return filepath.Join(s.cfg.DataDir, "serf", "area-"+id+".snapshot")
}

// datacenterAt returns the datacenter of the server at an address. A server that is not known yet is in
// the other datacenter.
func (l *Link) datacenterAt(addr string) string {
	local := l.s.cfg.Datacenter
	for _, m := range members.Servers(l.s.cfg.LAN.Members()) {
		if m.RPCAddr.String() == addr {
			return local
		}
	}
	at := slices.DeleteFunc(l.servers(), func(m members.Member) bool { return m.RPCAddr.String() != addr })
	// A server of this datacenter can have another address in the area. It counts only if the LAN pool knows the server.
	// Otherwise, a false announcement could make this server expect the wrong certificate at that address.
	if len(at) > 0 && !slices.ContainsFunc(at, func(m members.Member) bool { return m.Datacenter != local || !l.inLAN(m) }) {
		return local
	}
	return l.Area().PeerDatacenter
}

// servers returns the members of the area. There are none while the pool dials before open has returned.
func (l *Link) servers() []members.Member {
	l.mu.Lock()
	pool := l.Pool
	l.mu.Unlock()
	if pool == nil {
		return nil
	}
	return members.Servers(pool.Members())
}

// inLAN reports whether a member of the area is also a server in the LAN pool.
func (l *Link) inLAN(m members.Member) bool {
	return slices.ContainsFunc(members.Servers(l.s.cfg.LAN.Members()), func(o members.Member) bool {
		return o.ID == m.ID && o.Name+"."+o.Datacenter == m.Name
	})
}

// resolve looks up the addresses in RetryJoin.
func (l *Link) resolve(ctx context.Context) {
	named := map[netip.Addr]bool{}
	for _, addr := range l.Area().RetryJoin {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = addr
		}
		list, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // joining reports the error
		for _, ip := range list {
			named[ip.Unmap()] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.named = named
}

// knows reports whether a server of the other datacenter calls from this address: an operator has named it, or it is a
// member already.
func (l *Link) knows(ip netip.Addr) bool {
	l.mu.Lock()
	named := l.named[ip]
	l.mu.Unlock()
	return named || slices.ContainsFunc(l.servers(), func(m members.Member) bool { return m.RPCAddr.Addr() == ip })
}

// isMember reports whether the server at an address is a member of the area, or a server of this datacenter.
func (l *Link) isMember(addr string) bool {
	list := append(members.Servers(l.s.cfg.LAN.Members()), l.servers()...)
	return slices.ContainsFunc(list, func(m members.Member) bool { return m.RPCAddr.String() == addr })
}

// eventBuffer is how many events of a pool may wait. A lost one does no harm: see Config.Changed.
const eventBuffer = 256

// rejoinEvery is how often a Link without a live server in the other datacenter joins again.
const rejoinEvery = time.Minute

// start makes the pool join others, and follows its members.
func (l *Link) start() {
	l.tasks.Go(func() {
		sub := l.Pool.Subscribe(eventBuffer)
		defer sub.Close()
		for {
			select {
			case <-l.life.Done():
				return
			case ev, ok := <-sub.C:
				if !ok {
					return
				}
				if _, member := ev.(serf.MemberEvent); member {
					l.s.cfg.Changed()
				}
			}
		}
	})
	l.tasks.Go(func() { gossip.Flood(l.life, l.s.cfg.LAN, l.Pool) })
	l.tasks.Go(func() {
		for l.life.Err() == nil {
			round, stop := context.WithCancel(l.life)
			done := make(chan struct{})
			go func() {
				defer close(done)
				l.resolve(round)
				if addrs := l.Area().RetryJoin; len(addrs) > 0 && !l.linked() {
					l.Pool.RetryJoin(round, gossip.RetryOptions{Addrs: addrs, Interval: l.s.cfg.RetryInterval})
				}
				select {
				case <-round.Done():
				case <-time.After(rejoinEvery):
				}
			}()
			select {
			case <-done:
			case <-l.again:
			}
			stop()
			<-done
		}
	})
}

// linked reports whether a server of the other datacenter is alive in the pool.
func (l *Link) linked() bool {
	return slices.ContainsFunc(l.servers(), func(m members.Member) bool {
		return m.Alive() && m.Datacenter == l.Area().PeerDatacenter
	})
}

func (l *Link) update(area wire.Area) {
	l.mu.Lock()
	old := l.area
	l.area = area
	l.mu.Unlock()
	if !slices.Equal(old.RetryJoin, area.RetryJoin) {
		select {
		case l.again <- struct{}{}:
		default:
		}
	}
	if old.UseTLS != area.UseTLS {
		l.s.log.Info("a network area has changed its encryption", "peer_datacenter", area.PeerDatacenter, "use_tls", area.UseTLS)
	}
}

// leaveTimeout limits how long a deleted area is left gracefully. It takes about six seconds.
const leaveTimeout = 15 * time.Second

// forget leaves an area that was deleted.
func (s *Set) forget(l *Link) {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := l.Pool.Leave(ctx); err != nil {
		s.log.Warn("could not tell the members of a deleted network area that this server leaves it", "error", err)
	}
	l.stop()
	if path := s.snapshotPath(l.Area().ID); path != "" {
		os.Remove(path) // without the area, nobody reads it
	}
	s.log.Info("left a network area that was deleted", "peer_datacenter", l.Area().PeerDatacenter)
}

func (l *Link) stop() {
	l.cancel()
	if err := l.Pool.Shutdown(); err != nil {
		l.s.log.Warn("the gossip pool of a network area did not shut down cleanly", "error", err)
	}
	l.net.close()
	l.tasks.Wait()
}

// Leave leaves all areas, because the server leaves its cluster.
func (s *Set) Leave(ctx context.Context) error {
	var all sync.WaitGroup
	links := s.Links()
	errs := make([]error, len(links))
	for i, l := range links {
		all.Go(func() { errs[i] = l.Pool.Leave(ctx) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// Shutdown stops all areas. Later ones are not opened.
func (s *Set) Shutdown() {
	if s == nil {
		return
	}
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	for _, l := range s.Links() {
		l.stop()
	}
	s.leaving.Wait()
}

// Accept serves a connection of a server in an area, and closes it. The connection has come to the RPC
// port, which has verified the certificate of the peer if the settings demand one.
func (s *Set) Accept(c net.Conn, peer rpc.Peer) {
	g, err := readGreeting(c)
	if err != nil {
		c.Close()
		return
	}
	l, refusal := s.admit(g, &peer)
	if err := answer(c, refusal); refusal != nil || err != nil {
		// A server of this datacenter may only be quicker or slower to open a new area.
		if refusal != nil && (g.from != s.cfg.Datacenter || peer.Classes()&wire.AllowServer == 0) && s.limit.Allow("area", peer.IP().String()) {
			s.log.Warn("refused a connection for a network area", "from", peer.String(), "reason", refusal)
		}
		c.Close()
		return
	}
	if g.kind == kindTest {
		c.Close()
		return
	}
	l.net.take(c, g.kind)
}

// admit returns the area that a connection is for, or the reason to refuse it.
func (s *Set) admit(g greeting, peer *rpc.Peer) (*Link, error) {
	local, id := s.cfg.Datacenter, peer.Identity
	other := g.from
	if g.from == local {
		other = g.peer
	}
	switch {
	case g.from != local && g.peer != local:
		return nil, fmt.Errorf("this server is in datacenter %s, and the area links %s and %s: check the addresses in retry_join", local, g.from, g.peer)
	case g.from == local && peer.Classes()&wire.AllowServer == 0:
		return nil, fmt.Errorf("only servers of datacenter %s can join the area for it", local)
	case g.from != local && id.Serial != "" && (id.Role != tlsutil.RoleRemoteServer || id.Datacenter != g.from):
		return nil, fmt.Errorf("the peer says that it is a server of datacenter %s, but its certificate is that of %s", g.from, id)
	}
	s.mu.Lock()
	l := s.links[other]
	s.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("this server of datacenter %s has no network area with datacenter %s: create it there, too (lictor operator area create -peer-datacenter=%s), or wait until the server has started", local, other, wire.ShellWord(other))
	}
	// The members of an area can call this server. Where gossip needs a key, nobody may become one for nothing.
	if keyed, _ := s.cfg.LAN.Verifies(); keyed && g.from != local && id.Serial == "" && !l.knows(peer.IP()) {
		return nil, fmt.Errorf("%s shows no certificate, and this server of datacenter %s does not know it: name it there in -retry-join of the area, or turn on TLS for the area in datacenter %s (-use-tls)", peer.IP(), local, g.from)
	}
	return l, nil
}

// TryTLS opens a connection over TLS to each live member, and returns an error that names those for which
// that fails.
func (l *Link) TryTLS(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var tests sync.WaitGroup
	list := l.servers()
	errs := make([]error, len(list))
	for i, m := range list {
		if !m.Alive() || m.ID == l.s.cfg.NodeID {
			continue
		}
		tests.Go(func() {
			c, err := l.dial(ctx, m.RPCAddr.String(), kindTest, true)
			if err != nil {
				errs[i] = fmt.Errorf("%s: %w", m.Name, err)
				return
			}
			c.Close()
		})
	}
	tests.Wait()
	return errors.Join(errs...)
}
