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

	"lictor/connlimit"
	"lictor/loglimit"
)

const (
	receiveBuffer = 2 << 20                // bytes asked for the socket
	maxDatagram   = 65536                  // bytes
	acceptPause   = 100 * time.Millisecond // after a failed accept or read
)

// link is a pool's sockets, and the transport of its memberlist (see transport.go). It sees
// every packet and every stream before memberlist does. It limits what strangers can
// send, enforces the allowed networks, encrypts and decrypts, and counts.
type link struct {
	log      hclog.Logger
	allowed  []netip.Prefix
	limit    *loglimit.Limiter
	counts   *counts
	troubles *troubles
	// directory is empty until a pool sets it.
	directory *directory
	joins     atomic.Int32 // number of running calls of Join. Their failures are not logged, because Join returns them
	starting  func()       // called when memberlist starts, before it uses its configuration

	network    Network
	tcp        net.Listener
	udp        PacketSocket
	encryption atomic.Pointer[encryption]
	otherKey   atomic.Int64   // when a peer last used a key that this node does not have; Unix time in ns
	untried    atomic.Bool    // no other member has used one of the keys yet
	self       netip.AddrPort // this node's address, as it sees itself in packets
	// collected counts the bytes that incomplete messages of streams hold.
	collected collected

	packets chan *memberlist.Packet
	streams chan net.Conn
	life    context.Context // ends when the link is closed
	end     context.CancelFunc
	// outgoing ends when this node must open no more streams, and closes those that it has opened.
	outgoing    context.Context
	endOutgoing context.CancelFunc
	loops       sync.WaitGroup

	mu sync.Mutex // guards the fields below
	// The incoming streams.
	members, strangers connlimit.Set[*countedConn]
}

// listen binds both sockets. Nothing is read from them before serve.
func listen(ctx context.Context, cfg Config, keys *keys) (*link, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	l := newLink(cfg.Log)
	l.allowed = cfg.Allowed
	e := &encryption{keys: keys, verifyIncoming: cfg.Keyring.VerifyIncoming, verifyOutgoing: cfg.Keyring.VerifyOutgoing}
	if keys != nil && len(keys.raw) > 1 {
		e.follow = new(follow)
	}
	l.encryption.Store(e)
	l.network = cmp.Or[Network](cfg.Network, machine{})
	var err error
	if l.tcp, l.udp, err = l.network.Listen(cfg.Bind); err != nil {
		return nil, fmt.Errorf("gossip: bind %s: %w", cfg.Bind, err)
	}
	bound := l.tcp.Addr().(*net.TCPAddr).AddrPort()
	l.self = netip.AddrPortFrom(bound.Addr().Unmap(), bound.Port())
	if l.self.Addr().IsUnspecified() {
		l.self = netip.AddrPortFrom(cfg.announced().Addr(), bound.Port())
	}
	for size := receiveBuffer; size > 0 && l.udp.SetReadBuffer(size) != nil; size /= 2 {
	}
	return l, nil
}

// newLink returns a link without sockets.
func newLink(log hclog.Logger) *link {
	l := &link{
		log: log, limit: new(loglimit.Limiter), counts: newCounts(), troubles: newTroubles(),
		directory: &directory{members: func() []Member { return nil }},
		starting:  func() {},
		packets:   make(chan *memberlist.Packet), streams: make(chan net.Conn),
	}
	l.life, l.end = context.WithCancel(context.Background())
	l.outgoing, l.endOutgoing = context.WithCancel(l.life)
	return l
}

// joining reports whether a Join runs.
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

// deliver sends v to memberlist. It returns false if the link is closed.
func deliver[T any](l *link, to chan<- T, v T) bool {
	select {
	case to <- v:
		return true
	case <-l.life.Done():
		return false
	}
}

func (l *link) acceptStreams() {
	for {
		c, err := l.tcp.Accept()
		if err != nil {
			if !l.pause("accept", err) {
				return
			}
			continue
		}
		s := l.admit(c)
		if s != nil && !deliver(l, l.streams, net.Conn(s)) {
			s.Close()
		}
	}
}

// pause waits after an error of a socket. It returns false if the link is closed.
func (l *link) pause(what string, err error) bool {
	if errors.Is(err, net.ErrClosed) {
		return false
	}
	if l.limit.Allow(what, "") {
		l.log.Error("the gossip socket failed, will try again", "operation", what, "error", err)
	}
	select {
	case <-l.life.Done():
		return false
	case <-time.After(acceptPause):
		return true
	}
}

func (l *link) readPackets() {
	buf := make([]byte, maxDatagram)
	for failed := 0; ; {
		n, from, err := l.udp.ReadFromUDPAddrPort(buf)
		at := time.Now()
		if err != nil {
			// Some systems report a peer's closed port like this. One such error is no reason
			// to wait.
			if failed++; (failed > 10 || errors.Is(err, net.ErrClosed)) && !l.pause("read", err) {
				return
			}
			continue
		}
		failed = 0
		metrics.IncrCounter([]string{"memberlist", "udp", "received"}, float32(n))
		msg := l.receive(buf[:n], from)
		if msg == nil {
			continue
		}
		if !believable(msg) {
			l.impossible()
			continue
		}
		deliver(l, l.packets, &memberlist.Packet{Buf: msg, From: net.UDPAddrFromAddrPort(from), Timestamp: at})
	}
}

// impossible logs that a peer has sent an impossible claim about a member.
func (l *link) impossible() {
	if l.limit.Allow("impossible", "") {
		l.log.Warn("gossip refused: it says that a member has an impossible incarnation, or versions that are incompatible with all other members")
	}
}

// receive returns a copy of the message in a packet, or nil if the packet is refused.
func (l *link) receive(b []byte, from netip.AddrPort) []byte {
	peer := from.Addr().Unmap().WithZone("")
	if !l.permits(peer) {
		if l.limit.Allow("cidr", peer.String()) {
			l.log.Warn("gossip packet refused", "peer", from, "reason", notAllowed)
		}
		return nil
	}
	if len(b) == 0 {
		return nil
	}
	if b[0] == msgLabel {
		l.refuse(refusedLabel, peer, from.String(), reasonLabel, labelIn(b))
		return nil
	}
	e := l.encryption.Load()
	if plain, err := e.open(b, nil); err == nil {
		l.counts.add(sealedPacket, peer)
		l.noteUse(netip.AddrPortFrom(peer, from.Port()) == l.self, plain)
		return plain
	}
	switch plain := looksPlain(b); {
	case plain && e.keys != nil && !e.refusesPlaintext() && !every(b, 0, changesNoKeys):
		l.refuse(refusedPlain, peer, from.String(), reasonPlainKey)
	case plain && !e.refusesPlaintext():
		k := plainPacket
		if isProbe(b) {
			k = probed
		}
		l.counts.add(k, peer)
		return slices.Clone(b)
	case plain && isProbe(b): // encryption verify expects the refusal
		l.counts.add(probed, peer)
	case plain:
		l.refuse(refusedPlain, peer, from.String(), reasonPlain)
	case isRefusedProbe(b, nil):
		l.refusedProbe(peer, from.String())
	case e.keys == nil:
		l.refuse(refusedKey, peer, from.String(), reasonNoKey)
	default:
		l.refuse(refusedKey, peer, from.String(), reasonKey)
	}
	return nil
}

// noteUse notes that a message was encrypted with one of the keys. It counts only if it is from
// another member: this node also gets its own answers to its queries, and its own tests.
func (l *link) noteUse(fromSelf bool, plain []byte) {
	if l.untried.Load() && !fromSelf && !isProbe(plain) {
		l.untried.Store(false)
	}
}

// refuse counts a refusal, remembers the reason, and logs it, with a rate limit for each
// reason and peer. presented has what the peer sent, for reasons that quote it.
func (l *link) refuse(k arrival, peer netip.Addr, addr, reason string, presented ...any) {
	from, _ := l.countedBy(peer)
	l.counts.add(k, from)
	l.trouble(false, peer, addr, reason, presented...)
}

// refusedProbe counts and logs that this node refused a Probe's ping under another key. The
// Probe expects that, so it is no trouble.
func (l *link) refusedProbe(peer netip.Addr, addr string) {
	l.counts.add(probed, peer)
	if l.limit.Allow("probe", addr) {
		l.log.Info("refused a test ping of lictor encryption verify, as it expects", "peer", addr)
	}
}

// formatReason returns the text of a reason. presented has what the peer sent, for reasons
// that quote it.
func (l *link) formatReason(reason string, presented ...any) string {
	return fmt.Sprintf(reason, append([]any{l.encryption.Load().fingerprint()}, presented...)...)
}

// trouble remembers why gossip with a peer failed, and logs it, with a rate limit for each
// reason and peer. began reports whether this node has opened the exchange. addr is the
// peer's address in the log line.
func (l *link) trouble(began bool, peer netip.Addr, addr, reason string, presented ...any) {
	text, original := l.formatReason(reason, presented...), reason
	if reason == reasonPeerKey {
		reason = reasonKey // the same problem, seen from the other end
	}
	if reason == reasonKey {
		l.otherKey.Store(time.Now().UnixNano())
	}
	m, _ := l.directory.find(peer)
	name, key := m.name, m.key
	if reason == reasonKey && name != "" && key != "" {
		if key == l.encryption.Load().fingerprint() {
			text += fmt.Sprintf(" (the member %s at this address announced our key before: it has changed its key, or another agent uses the address)", name)
		} else {
			text += fmt.Sprintf(" (the member %s at this address announced the key %s)", name, key)
		}
	}
	l.troubles.note(Trouble{Peer: peer, Name: name, Reason: text, Began: began})
	by := addr
	if name != "" {
		by = peer.String() // without the port, because the limiter counts addresses with a port by network
	}
	if !l.limit.Allow(reason, by) || began && !l.allowBegan(original, peer) {
		return
	}
	line := []any{"peer", addr}
	if name != "" {
		line = append(line, "member", name)
	}
	msg := "gossip refused"
	if began {
		msg = "gossip with a peer failed"
	}
	l.log.Warn(msg, append(line, "reason", text)...)
}

// allowBegan reports whether a line may say now why an exchange failed that this node began.
// Serf tries to reach known members while RetryJoin joins, and both report the same reason.
func (l *link) allowBegan(reason string, peer netip.Addr) bool {
	return l.limit.Allow("began: "+reason, peer.String())
}

// labelIn returns the label of a packet, quoted and shortened, because a peer has chosen it.
func labelIn(b []byte) string {
	if len(b) < 2 || len(b) < 2+int(b[1]) {
		return "?"
	}
	return fmt.Sprintf("%.64q", b[2:2+int(b[1])])
}
