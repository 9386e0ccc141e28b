// Package gossip finds out which agents exist, and which are alive. Package members interprets their tags. A Pool is
// one Serf instance with its keyring, its events, and the rules for admitting members. An agent has a LAN pool, and a
// server also has a WAN pool. The posture of a pool is its level of encryption: plain, ready, sending or strict.
//
// The gossip key proves that a member belongs to the cluster. It does not prove which member it is: any holder of the
// key can send messages in the name of any member. The package limits the damage that forged messages can do, but
// cannot detect them. To identify a single node, use its certificate, as package rpc/server does.
//
// An incoming message passes three layers. The link (link.go) owns the sockets and decrypts. memberlist detects failures,
// and exchanges whole member lists over TCP, which it calls push/pull. The guard (guard.go) checks each message that
// memberlist hands to Serf. An intent is Serf's message that a member joins or leaves. The member index (index.go) is the
// pool's copy of Serf's member list, for fast lookups.
package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
	"lictor/tlsutil"
)

// Member is a member of a pool.
type Member = serf.Member

// isServer reports whether a member's tags say that it is a server.
func isServer(m Member) bool { return m.Tags["role"] == "consul" }

// ErrNoMember means that there is no member with the given name.
var ErrNoMember = errors.New("gossip: no such member")

var (
	errLeaving     = errors.New("gossip: this agent leaves the pool, or has left it")
	errTagsIgnored = errors.New("gossip: the pool has not accepted the new tags: the agent's log has the reason")
	errTagsTooLong = fmt.Errorf("Encoded length of tags exceeds limit of %d bytes", memberlist.MetaMaxSize) // Serf's text
)

// Pool is one running pool. Its methods may be called from any goroutine. The caller of Open must call Shutdown. To
// leave gracefully, it calls Leave first.
type Pool struct {
	cfg         Config // cfg.Keyring has the settings of the start; a Change does not update it
	log         hclog.Logger
	link        *link
	subscribers subscribers

	index      *memberIndex
	feed       indexFeed                // carries Serf's events to index
	accepted   acceptedCache            // what each live member has announced
	serfEvents memberlist.EventDelegate // Serf's own delegate
	remote     remoteServers            // the servers of other datacenters
	conflicts  conflicts                // wraps Serf's delegate for name conflicts

	started          atomic.Pointer[serf.Serf] // nil until Serf has started
	memberlistConfig *memberlist.Config        // includes the delegates that Serf has set
	serfSettings     *serf.Config              // Serf reads this node's tags from it
	local            localAddress              // guards this node's address in memberlist, which each change of tags writes

	joined            joinTime                    // when the pool first had other members
	hadLeft           bool                        // at the start, Serf's snapshot said that this node had left; see Config.hadLeft
	mustAnnounceJoin  atomic.Bool                 // some member may list this node as leaving, so it must broadcast a new join intent
	announcedJoin     atomic.Bool                 // this node has broadcast a join intent to other members
	retrying          atomic.Pointer[[]AddrError] // the failed joins that RetryJoin will repeat; may be nil
	triedToJoin       atomic.Pointer[time.Time]   // the last refused join, or the start, at which Serf joins the members of its snapshot
	joinLock          chan struct{}               // a semaphore, held during each Serf join, and never released once this node leaves
	joinSucceeded     chan struct{}               // wakes maintain
	encryptionChanges chan struct{}               // see noteEncryptionChange

	leave        func() error  // calls leaveOnce, at most once
	leaveStarted chan struct{} // closed when this node begins to leave
	// leaving is a copy of this node's member entry from the moment when it began to leave. Another member may
	// prune this node from then on, and Serf's LocalMember would panic.
	leaving atomic.Pointer[Member]

	keyMu                 sync.Mutex // guards the fields below, and is held to change the link's encryption and the keyring file
	configuredKey         []byte     // the last key that was configured
	markedUntried         bool       // the marker file says that no other member has used the keys yet; see keyringfile.go
	history, savedHistory keyHistory // in memory, and in the file

	keyringOpMu sync.Mutex // held during an operation on the keyrings of all members
	tagsMu      sync.Mutex // held during UpdateTags

	moves           moveTracker    // refuses a machine that takes over the name of a recently failed member
	advertised      netip.AddrPort // where other members reach this node
	outdatedEntries chan pushState // entries of other members' lists that have this node at another address

	loops    sync.WaitGroup // the pool's goroutines; after Open, only they may start more, because Shutdown waits for them
	stop     chan struct{}  // closed by Shutdown
	stopOnce sync.Once
}

// Open binds the pool's port, starts Serf, and rejoins the members of Serf's snapshot in the background. To join new
// members, use Join or RetryJoin. After an error no socket stays open, and the keyring file and its marker file are
// unchanged. The marker file records how the pool was encrypted: see Config.markerPath.
func Open(ctx context.Context, cfg Config) (_ *Pool, err error) {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	p := &Pool{
		cfg: cfg, log: cfg.Log, configuredKey: cfg.Keyring.Key,
		joinLock: make(chan struct{}, 1), leaveStarted: make(chan struct{}),
		encryptionChanges: make(chan struct{}, 1), joinSucceeded: make(chan struct{}, 1), stop: make(chan struct{}),
		outdatedEntries: make(chan pushState, 1), hadLeft: cfg.hadLeft(),
	}
	p.index = newMemberIndex(p.Members, cfg.CallsFrom)
	p.index.isFlagged = cfg.Flagged
	p.feed.events, p.feed.barrierRead = make(chan serf.Event, eventBuffer), make(chan struct{}, 1)
	p.leave = sync.OnceValue(p.leaveOnce)
	savedServers := p.loadRemoteServers()
	p.remote.changed, p.remote.failedAt = make(chan struct{}, 1), map[string]time.Time{}
	p.remote.isNew = cfg.Kind != LAN && savedServers == nil
	keys, untried, err := cfg.loadKeys(p.log)
	if err != nil {
		return nil, err
	}
	p.savedHistory = cfg.Keyring.readHistory()
	if p.history = p.savedHistory; len(p.history) == 0 {
		p.history = cfg.historyInMarker()
	}
	if keys != nil && cfg.Keyring.hasUnusedKey(keys) {
		p.log.Warn(cfg.Keyring.ignoredKeyNote(keys, p.history), "pool", cfg.Kind.String())
	}
	follower := cfg.Keyring.newFollower(keys, p.history)
	var files []savedFile // the files that persist may write; they are restored after an error
	switch {
	case keys != nil:
		files, err = saveFiles(cfg.Keyring.Path, cfg.markerPath(), cfg.HadKeyPath)
	case cfg.Keyring.AllowPlaintext:
		files, _ = saveFiles(cfg.markerPath(), cfg.HadKeyPath) // AllowPlaintext also overrides a marker that cannot be read
	}
	if err != nil {
		return nil, err
	}
	p.link, err = listen(ctx, cfg, keys, follower)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			p.link.close()
			p.loops.Wait()
			err = errors.Join(err, restoreFiles(files))
		}
	}()
	p.link.index, p.link.keyOf, p.link.setupWith = p.index, cfg.KeyOf, p.setupWith
	p.triedToJoin.Store(new(time.Now()))
	p.advertised = netip.AddrPortFrom(cfg.announced().Addr().WithZone(""), cmp.Or(cfg.Advertise.Port(), p.link.self.Port()))
	p.link.onMemberEntry = p.noteOwnEntry
	p.link.untried.Store(untried)
	first := keysToStore{keys: keys, untried: untried, allowPlaintext: cfg.Keyring.AllowPlaintext}
	if err := errors.Join(cfg.secureDir(p.log), p.persist(first)); err != nil {
		return nil, fmt.Errorf("gossip %s: %w", cfg.Kind, err)
	}
	s, err := p.startSerf()
	if err != nil {
		return nil, err
	}
	p.started.Store(s)
	for _, server := range savedServers {
		p.addFailed(server)
	}
	if awaitsProof := follower.hasCandidate() && follower.mayBeRemoved; !awaitsProof {
		p.keyMu.Lock()
		p.recordChange(keys, keys)
		p.keyMu.Unlock()
	}
	p.link.serve()
	p.loops.Go(p.maintain)
	p.loops.Go(p.keepConnected)
	p.loops.Go(p.announceMove)
	p.loops.Go(p.keepRemoteServers)
	primary, _ := p.Fingerprints()
	p.log.Info("pool started", "pool", cfg.Kind.String(), "addr", cfg.Bind, "posture", p.Posture(), "key", primary)
	return p, nil
}

// serf returns the pool's Serf. It must not be called before Open has returned.
func (p *Pool) serf() *serf.Serf { return p.started.Load() }

// Members returns all known members, including those that have failed or left. While the pool starts, it returns nil.
// Members copies the whole list: see ServerMembers for cheaper lookups.
func (p *Pool) Members() []Member {
	s := p.started.Load()
	if s == nil {
		return nil
	}
	// A lookup in the member index after this call must not return older data than this list.
	defer p.awaitIndex()
	return s.Members()
}

// otherLiveMembers returns the other members that are alive, in random order.
func (p *Pool) otherLiveMembers() []Member {
	return slices.DeleteFunc(p.shuffledOthers(p.Members()), func(m Member) bool { return m.Status != serf.StatusAlive })
}

// shuffledOthers removes this node from list, and shuffles the rest in place.
func (p *Pool) shuffledOthers(list []Member) []Member {
	list = slices.DeleteFunc(list, func(m Member) bool { return m.Name == p.cfg.name() })
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

// LocalMember returns this node as the pool sees it.
func (p *Pool) LocalMember() Member {
	if m := p.leaving.Load(); m != nil {
		return *m
	}
	return p.serf().LocalMember()
}

// inRandomSample returns true at random. If all live members call it, it returns true for about n of them.
func (p *Pool) inRandomSample(n int) bool { return rand.N(max(p.NumAlive(), 1)) < n }

// Shutdown stops the pool at once, and returns when all its goroutines have stopped. It may be called more than once.
func (p *Pool) Shutdown() error {
	p.stopOnce.Do(func() { close(p.stop) })
	err := p.serf().Shutdown()
	p.link.close()
	p.loops.Wait()
	p.subscribers.close()
	return err
}

// Done returns a channel that is closed when Serf has stopped. Serf stops by itself on a
// client that has lost a conflict about its name.
func (p *Pool) Done() <-chan struct{} { return p.serf().ShutdownCh() }

// maxEventBytes is the maximum size of an encoded user event. Such an event fits into one packet. Only the sender
// checks the limit, so members with Serf's default limit of 512 bytes receive larger events, too.
const maxEventBytes = 1200

// UserEvent sends an event to all members. It returns an error if the event does not fit into a packet.
func (p *Pool) UserEvent(name string, payload []byte) error {
	return p.serf().UserEvent(name, payload, false)
}

// CoalescedUserEvent is like UserEvent. It permits members to deliver only the latest of several events with the same name.
func (p *Pool) CoalescedUserEvent(name string, payload []byte) error {
	return p.serf().UserEvent(name, payload, true)
}

// DefaultQueryParams returns the parameters of a query to all members.
func (p *Pool) DefaultQueryParams() *serf.QueryParam { return p.serf().DefaultQueryParams() }

// SetTags replaces this node's tags. It returns when the new tags are in effect locally; other members learn of them
// soon after. After an error, the old tags are still in effect.
func (p *Pool) SetTags(tags map[string]string) error {
	if len(encodeTags(tags)) > memberlist.MetaMaxSize {
		return errTagsTooLong
	}
	for range tagAttempts {
		if p.serf().State() != serf.SerfAlive { // memberlist would ignore the tags
			return errLeaving
		}
		// Serf.SetTags takes the same two steps. But it then waits five seconds for a broadcast that memberlist may never send.
		updated := p.local.write(func() {
			p.serfSettings.Tags = tags
			p.updateNode()
		})
		if updated || maps.Equal(p.LocalMember().Tags, tags) {
			return nil
		}
		// memberlist refuted a message about this node during the update, as it often does after a restart. The refutation has a
		// higher incarnation, so memberlist has ignored the new tags. Try again.
	}
	return errTagsIgnored
}

// UpdateTags calls edit with a copy of this node's tags. If edit returns different tags, UpdateTags sets them, like SetTags. Calls of
// UpdateTags run one at a time, so that no call undoes the change of another call.
func (p *Pool) UpdateTags(edit func(tags map[string]string) map[string]string) error {
	p.tagsMu.Lock()
	defer p.tagsMu.Unlock()
	current := p.LocalMember().Tags
	next := edit(maps.Collect(maps.All(current)))
	if maps.Equal(next, current) {
		return nil
	}
	return p.SetTags(next)
}

// tagAttempts is how often SetTags tries.
const tagAttempts = 10

// updateNode makes memberlist read this node's tags, and queue a broadcast of its entry. It must run inside localAddress.write.
func (p *Pool) updateNode() {
	// A timeout of 0 would wait for ever. The error says only that the broadcast is not finished yet.
	_ = p.serf().Memberlist().UpdateNode(time.Nanosecond)
}

// Stats returns Serf's counters, as text.
func (p *Pool) Stats() map[string]string {
	stats := p.serf().Stats()
	stats["encrypted"] = strconv.FormatBool(p.Encrypted())
	return stats
}

// Coordinate returns the network coordinate of a node, if one is known.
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

// Posture returns the pool's level of encryption.
func (p *Pool) Posture() tlsutil.Posture { return p.link.encryption.Load().posture() }

// Verifies reports whether the pool refuses plaintext, and whether it encrypts what it sends. Posture cannot express
// every combination of the two.
func (p *Pool) Verifies() (incoming, outgoing bool) {
	e := p.link.encryption.Load()
	return e.refusesPlaintext(), e.encrypts()
}

// warn logs a warning that members can cause, with a rate limit for each kind.
func (p *Pool) warn(kind, msg string, args ...any) {
	if p.link.limit.Allow(kind, "") {
		p.log.Warn(msg, args...)
	}
}

// isAlive reports whether memberlist sees a member as alive, or only suspects it.
func (p *Pool) isAlive(name string) bool {
	_, isAlive := p.accepted.find(name)
	return isAlive
}

// maintainInterval is how often the pool checks its snapshot file and its keys.
const maintainInterval = time.Second

// maintain does the periodic work of the pool until the pool stops. It switches to the key that the other members use,
// drops the keys that they have removed, records that the keys are in use, and rechecks faults. It also restricts the mode of Serf's
// snapshot, which Serf replaces from time to time with a world-readable file.
func (p *Pool) maintain() {
	tick := time.NewTimer(sleep.Aligned(maintainInterval))
	defer tick.Stop()
	recheck := time.NewTimer(sleep.Aligned(recheckInterval))
	defer recheck.Stop()
	measure := time.NewTimer(sleep.Aligned(queueMetricInterval))
	defer measure.Stop()
	var cleanup keyCleanup
	for {
		select {
		case <-p.stop:
			return
		case <-recheck.C:
			recheck.Reset(sleep.Aligned(recheckInterval))
			p.recheckFaults()
			continue
		case <-measure.C:
			measure.Reset(sleep.Aligned(queueMetricInterval))
			p.measureNewsQueue()
			continue
		case <-p.joinSucceeded:
			p.cleanUpKeys(&cleanup)
			continue
		case cleanup.finished = <-cleanup.running:
			cleanup.running = nil
			continue
		case <-tick.C:
			tick.Reset(sleep.Aligned(maintainInterval))
		}
		_ = restrictToOwner(p.cfg.SnapshotPath) // as in secureDir
		p.followKeyOfOtherMembers()
		p.cleanUpKeys(&cleanup)
		p.persistKeyUse()
	}
}
