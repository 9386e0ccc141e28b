// Package areas runs the gossip pools that a server has besides LAN and WAN: one for each network area.
// An area links the servers of two datacenters, and its traffic uses only their RPC ports. Each datacenter creates its
// side of an area, and stores it in Raft. Package cluster has the RPC methods for that.
package areas

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	"lictor/internal/limit/loglimit"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures a Set. All fields are required, except DataDir, Allowed, and the fields that have defaults in
// gossip.Config.
type Config struct {
	Node, NodeID, Datacenter string
	Addr                     netip.AddrPort // this server's RPC address, as servers of other datacenters reach it
	Allowed                  []netip.Prefix
	Timers                   gossip.Timers
	RejoinAfterLeave         bool
	ReconnectTimeout         time.Duration
	RetryInterval            time.Duration // between two rounds of joining; see gossip.RetryOptions
	DataDir                  string        // "" means that the members are not saved to disk

	LAN   *gossip.Pool
	Conns *rpcclient.Pool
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
	wanted chan []*wire.Area // carries the latest list from Use to Run

	mu     sync.Mutex       // guards the fields below
	links  map[string]*Link // by peer datacenter
	closed bool

	leaving sync.WaitGroup // counts the deleted areas that are being left; grows only while closed is false
}

// New returns a Set without areas. Use adds them.
func New(cfg Config) *Set {
	return &Set{cfg: cfg, log: cfg.Log, wanted: make(chan []*wire.Area, 1), links: map[string]*Link{}}
}

// Links returns all areas, ordered by peer datacenter.
func (s *Set) Links() []*Link {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.links),
		func(a, b *Link) int { return strings.Compare(a.Area().PeerDatacenter, b.Area().PeerDatacenter) })
}

// Members returns the members of all areas.
func (s *Set) Members() (all []serf.Member) {
	for _, l := range s.Links() {
		all = append(all, l.Pool.Members()...)
	}
	return all
}

// Use sets the list of areas that the Set must have. Run applies it in the background. Use must not be called concurrently.
func (s *Set) Use(list []*wire.Area) {
	select {
	case <-s.wanted: // discard a list that Run has not read yet
	default:
	}
	s.wanted <- list
}

// openRetry is the time after which Run tries again to open an area.
const openRetry = 5 * time.Second

// Run opens and closes areas according to the list from Use, until ctx ends. The areas keep running until Shutdown.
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
		retry = nil
		if !s.apply(list) {
			retry = time.After(openRetry)
		}
	}
}

// apply makes the areas match list: it leaves those that are not in the list, updates those that are open, and opens the rest. It
// returns false if an area could not be opened, so that Run tries again.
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
		// If Shutdown has begun meanwhile, it cannot find the new link, so stop the link here.
		if closed {
			l.stop()
			return true
		}
	}
	s.cfg.Changed()
	return complete
}

// remove starts to leave an area in the background. It does nothing once Shutdown has begun, because Shutdown stops the
// area.
func (s *Set) remove(l *Link) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		delete(s.links, l.Area().PeerDatacenter)
		s.leaving.Go(func() { s.leaveDeleted(l) })
	}
}

// open creates the link and the gossip pool of an area. The caller must start the link and add it to s.links.
func (s *Set) open(area wire.Area) (*Link, error) {
	l := &Link{s: s, net: newNetwork(), area: area, retryJoinChanged: make(chan struct{}, 1)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.net.encrypts, l.net.isMember = l.Encrypts, l.isMember
	l.net.dial = func(ctx context.Context, addr string, kind byte) (net.Conn, error) {
		if l.Area().UseTLS {
			return l.dial(ctx, addr, kind, l.s.cfg.Conns.DialVerified)
		}
		return l.dial(ctx, addr, kind, l.s.cfg.Conns.Dial)
	}
	l.net.failed = func(addr string, err error) {
		if errors.Is(err, ErrRefused) && s.limit.Allow("refused", addr) {
			s.log.Warn("a server refuses this network area", "peer_datacenter", area.PeerDatacenter, "addr", addr, "reason", err)
		}
	}
	pc := gossip.Config{
		SnapshotPath: s.snapshotPath(area.ID),
		Kind:         gossip.Area, Peer: area.PeerDatacenter, Node: s.cfg.Node, NodeID: s.cfg.NodeID,
		Datacenter: s.cfg.Datacenter, Server: true,
		Tags: s.cfg.Tags(), Bind: s.cfg.Addr, Advertise: s.cfg.Addr, Allowed: s.cfg.Allowed, Timers: s.cfg.Timers,
		RejoinAfterLeave: s.cfg.RejoinAfterLeave, ReconnectTimeout: s.cfg.ReconnectTimeout,
		Network: l.net, Log: s.log.With("peer_datacenter", area.PeerDatacenter),
	}
	pool, err := gossip.Open(l.ctx, pc)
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

// snapshotPath returns the file in which an area's pool remembers its members, or "".
func (s *Set) snapshotPath(id string) string {
	if s.cfg.DataDir == "" {
		return ""
	}
	return filepath.Join(s.cfg.DataDir, "serf", "area-"+id+".snapshot")
}

// leaveTimeout limits the graceful leave from a deleted area, which normally takes about six seconds.
const leaveTimeout = 15 * time.Second

// leaveDeleted leaves an area that was deleted, stops its link, and removes its snapshot.
func (s *Set) leaveDeleted(l *Link) {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := l.Pool.Leave(ctx); err != nil {
		s.log.Warn("could not tell the members of a deleted network area that this server leaves it", "error", err)
	}
	l.stop()
	if path := s.snapshotPath(l.Area().ID); path != "" {
		gossip.RemoveSnapshot(path) // the snapshot of a deleted area is never read again
	}
	s.log.Info("left a network area that was deleted", "peer_datacenter", l.Area().PeerDatacenter)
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

// Shutdown stops all areas. Areas that are added later are not kept open.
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
