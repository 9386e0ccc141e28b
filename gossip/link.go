package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/memberlist"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/internal/limit/loglimit"
	"lictor/internal/netio"
	"lictor/internal/sleep"
	"lictor/tlsutil"
)

const (
	receiveBuffer = 2 << 20                // bytes asked for the socket
	maxDatagram   = 65536                  // bytes
	readPause     = 100 * time.Millisecond // after reads that keep failing
)

// link owns a pool's sockets, and is the transport of its memberlist (see transport.go). It sees every packet and every
// stream before memberlist does. It limits what unauthenticated peers can send, enforces the allowed networks, encrypts
// and decrypts, and counts the traffic.
type link struct {
	log           hclog.Logger
	allowed       []netip.Prefix
	limit         *loglimit.Limiter
	counts        *trafficCounters
	faults        *faultTable         // for each peer, the last time that it refused this node or was refused
	index         *memberIndex        // empty until a pool sets it
	keyOf         func(Member) string // returns the fingerprint of the gossip key that a member announces; may be nil
	joins         atomic.Int32        // running calls of Join; the link does not log their failures, because Join returns them
	onStart       func()              // called when memberlist starts, before it uses its configuration
	onMemberEntry func(pushState)     // called for each entry of an incoming member list

	setupWith   func(peer netip.Addr) tlsutil.Setup // chooses the advice for a fault
	lastRefuser atomic.Pointer[refuser]             // nil before the first one

	network        Network
	tcp            net.Listener
	udp            PacketSocket
	encryption     atomic.Pointer[encryption]
	lastUnknownKey atomic.Int64   // when a peer last used a key that this node does not have; Unix time in ns
	untried        atomic.Bool    // no other member has used any of this node's keys yet; see keyringfile.go
	self           netip.AddrPort // this node's address, as it sees itself in packets
	// buffered counts the bytes of stream messages that are not complete yet.
	buffered    connlimit.Counter
	bufferBytes int // the limit of buffered
	conns       *connlimit.Conns
	onLimit     limit.Reporter

	packets     chan *memberlist.Packet
	streams     chan net.Conn
	lifetime    context.Context // canceled when the link is closed
	endLifetime context.CancelFunc
	// outgoing is canceled when this node must stop opening streams. That also closes the streams that it has opened.
	outgoing    context.Context
	endOutgoing context.CancelFunc
	loops       sync.WaitGroup

	mu sync.Mutex // guards the fields below
	// The open incoming streams, from the addresses of members and from all other addresses.
	memberStreams, nonMemberStreams connlimit.Set[*countedConn]
}

// listen binds both sockets. Nothing is read from them before serve.
func listen(ctx context.Context, cfg Config, keys *keys, follower *keyFollower) (*link, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	l := newLink(cfg.Log)
	l.allowed, l.onLimit, l.conns = cfg.Allowed, cfg.OnLimit, cmp.Or(cfg.Conns, l.conns)
	l.bufferBytes = min(cmp.Or(cfg.BufferBytes, maxBuffered), maxBuffered)
	l.encryption.Store(&encryption{
		keys: keys, follower: follower, verifyIncoming: cfg.Keyring.VerifyIncoming, verifyOutgoing: cfg.Keyring.VerifyOutgoing,
	})
	l.network = cmp.Or[Network](cfg.Network, hostNetwork{})
	var err error
	l.tcp, l.udp, err = l.network.Listen(cfg.Bind)
	if err != nil {
		return nil, fmt.Errorf("gossip: bind %s: %w", cfg.Bind, err)
	}
	bound := l.tcp.Addr().(*net.TCPAddr).AddrPort()
	l.self = netip.AddrPortFrom(bound.Addr().Unmap(), bound.Port())
	if l.self.Addr().IsUnspecified() {
		l.self = netip.AddrPortFrom(cfg.announced().Addr(), bound.Port())
	}
	// Take the largest buffer that the system permits.
	for size := receiveBuffer; size > 0; size /= 2 {
		if l.udp.SetReadBuffer(size) == nil {
			break
		}
	}
	return l, nil
}

// newLink returns a link without sockets.
func newLink(log hclog.Logger) *link {
	l := &link{
		log: log, limit: new(loglimit.Limiter), counts: newTrafficCounters(), faults: new(faultTable),
		bufferBytes: maxBuffered, conns: connlimit.NewConns(connlimit.NoLimit, nil),
		index:         newMemberIndex(nil, nil),
		setupWith:     func(netip.Addr) tlsutil.Setup { return tlsutil.SetupByHand },
		onStart:       func() {},
		onMemberEntry: func(pushState) {},
		packets:       make(chan *memberlist.Packet), streams: make(chan net.Conn),
	}
	l.lifetime, l.endLifetime = context.WithCancel(context.Background())
	l.outgoing, l.endOutgoing = context.WithCancel(l.lifetime)
	return l
}

// joining reports whether a call of Join is running.
func (l *link) joining() bool { return l.joins.Load() > 0 }

// serve starts to receive.
func (l *link) serve() {
	l.loops.Go(l.acceptStreams)
	l.loops.Go(l.readPackets)
}

// close closes the sockets and waits until the link's goroutines have ended. Incoming
// streams that memberlist still uses end at their deadline.
func (l *link) close() {
	l.Shutdown()
	l.loops.Wait()
}

// sendUnlessClosed sends v on ch. It gives up and returns false if the link is closed.
func sendUnlessClosed[T any](l *link, ch chan<- T, v T) bool {
	select {
	case ch <- v:
		return true
	case <-l.lifetime.Done():
		return false
	}
}

func (l *link) acceptStreams() {
	for {
		c, err := netio.Accept(l.lifetime, l.tcp, func(err error) { l.logSocketFailure("accept", err) })
		if err != nil {
			return
		}
		s := l.admit(c)
		if s != nil && !sendUnlessClosed(l, l.streams, net.Conn(s)) {
			s.Close()
		}
	}
}

func (l *link) logSocketFailure(operation string, err error) {
	if l.limit.Allow(operation, "") {
		l.log.Error("the gossip socket failed, will try again", "operation", operation, "error", err)
	}
}

func (l *link) readPackets() {
	buf := make([]byte, maxDatagram)
	for failuresInARow := 0; ; {
		n, from, err := l.udp.ReadFromUDPAddrPort(buf)
		receivedAt := time.Now()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// Some systems report a peer's closed port as a read error. Pause only if errors repeat.
			failuresInARow++
			if failuresInARow > 10 {
				l.logSocketFailure("read", err)
				if !sleep.For(l.lifetime, readPause) {
					return
				}
			}
			continue
		}
		failuresInARow = 0
		metrics.IncrCounter([]string{"memberlist", "udp", "received"}, float32(n))
		msg := l.receive(buf[:n], from)
		if msg == nil {
			continue
		}
		if !claimsPossible(msg) {
			l.logImpossibleClaim()
			continue
		}
		l.faults.accepted(netip.AddrPortFrom(from.Addr().Unmap().WithZone(""), from.Port()))
		sendUnlessClosed(l, l.packets, &memberlist.Packet{Buf: msg, From: net.UDPAddrFromAddrPort(from), Timestamp: receivedAt})
	}
}

// logImpossibleClaim logs that a peer has sent an impossible claim about a member.
func (l *link) logImpossibleClaim() {
	if l.limit.Allow("impossible", "") {
		l.log.Warn("gossip refused: it says that a member has an impossible incarnation, " +
			"or versions that are incompatible with all other members")
	}
}

// receive returns a copy of the message in a packet, or nil if the packet is refused. It decrypts an encrypted packet. It
// counts the packet by its encryption, and reports why a packet is refused. "Probe" here means Pool.Probe, the test of which
// encryption a member accepts.
func (l *link) receive(b []byte, from netip.AddrPort) []byte {
	peer := from.Addr().Unmap().WithZone("")
	sender := netip.AddrPortFrom(peer, from.Port())
	if !l.permits(peer) {
		if l.limit.Allow("cidr", peer.String()) {
			l.log.Warn("gossip packet refused", "peer", from, "reason", reasonNotAllowed)
		}
		return nil
	}
	if len(b) == 0 {
		return nil
	}
	// memberlist can label the packets of a cluster. This pool has no label, so a labeled packet is from another cluster.
	if b[0] == msgLabel {
		l.refuse(refusedLabel, sender, reasonLabel, labelIn(b))
		return nil
	}
	e := l.encryption.Load()
	if plain, err := e.open(b, nil, origin{isSelf: sender == l.self}); err == nil {
		l.counts.add(sealedPacket, peer)
		l.noteKeyUse(sender == l.self, plain)
		return plain
	}
	// No key decrypts the packet. It is plaintext, or encrypted with an unknown key.
	isPlain := looksPlain(b)
	acceptsPlain := isPlain && !e.refusesPlaintext()
	mayChangeKeys := acceptsPlain && e.keys != nil && !everyMessage(b, changesNoKeys)
	switch {
	case mayChangeKeys: // a pool with keys accepts no plaintext request to change them: see changesNoKeys
		l.refuse(refusedPlain, sender, reasonPlainKey)
	case acceptsPlain:
		k := plainPacket
		if isProbe(b) {
			k = probed
		}
		l.counts.add(k, peer)
		return slices.Clone(b)
	case isPlain && isProbe(b): // "lictor encryption verify" expects the refusal, so it is not logged
		l.counts.add(probed, peer)
	case isPlain:
		l.refuse(refusedPlain, sender, reasonPlain)
	case isWrongKeyProbe(b, nil):
		l.noteRefusedProbe(peer, from.String())
	case e.keys == nil:
		l.refuse(refusedKey, sender, reasonNoKey)
	default:
		l.refuse(refusedKey, sender, reasonKey)
	}
	return nil
}

// noteKeyUse records that a message was encrypted with one of the keys, by clearing l.untried. It
// ignores messages that are not gossip of another member: this node's answers to its own queries, and the pings of
// Pool.Probe.
func (l *link) noteKeyUse(fromSelf bool, plain []byte) {
	if l.untried.Load() && !fromSelf && !isProbe(plain) {
		l.untried.Store(false)
	}
}

// labelIn returns the label of a packet, quoted and shortened, because a peer has chosen it.
func labelIn(b []byte) string {
	if len(b) < 2 || len(b) < 2+int(b[1]) {
		return "?"
	}
	return fmt.Sprintf("%.64q", b[2:2+int(b[1])])
}
