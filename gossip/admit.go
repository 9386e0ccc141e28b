package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/tlsutil"
)

// This file decides which incoming TCP streams the link, memberlist's transport, accepts. Any host can connect to the gossip port,
// so the link checks the address and limits the open streams before it reads from them.

// maxStreams limits the open incoming streams of members, and separately those of all other addresses. A stream lasts
// for one exchange, for which memberlist allows 10 s. Pools of thousands of members need far fewer streams. At the
// limit, a new stream evicts the oldest stream of the busiest address.
const maxStreams = 1024

// streamsWhenFull replaces maxStreams for other addresses while the agent has no room for a connection. New members can still join then.
const streamsWhenFull = 16

const (
	reasonNotAllowed     = "its address is not in serf_lan_allowed_cidrs / serf_wan_allowed_cidrs"
	reasonTooManyStreams = "too many gossip streams are open"
)

// permits reports whether addr is in one of the allowed networks. If none are configured, every address is permitted.
func (l *link) permits(addr netip.Addr) bool {
	return len(l.allowed) == 0 || slices.ContainsFunc(l.allowed, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// admit registers an incoming stream. It returns nil if the address may not connect. If there are too many streams, it
// evicts another stream.
func (l *link) admit(c net.Conn) *stream {
	addr := connlimit.AddrPort(c.RemoteAddr()).Addr()
	if !l.permits(addr) {
		c.Close()
		l.logRefusedStream(c, reasonNotAllowed)
		return nil
	}
	_, isMember := l.index.memberAt(addr)
	openStreams, room := &l.memberStreams, maxStreams
	var slot *connlimit.Slot // the streams of members use the files that the agent keeps for itself
	if !isMember {
		openStreams = &l.nonMemberStreams
		var err error
		if slot, err = l.conns.Admit(addr, func() { c.Close() }); err != nil {
			room = streamsWhenFull
		}
	}
	counted := &countedConn{Conn: c}
	counted.done = sync.OnceFunc(func() {
		slot.Release()
		l.mu.Lock()
		defer l.mu.Unlock()
		openStreams.Remove(counted)
	})
	l.mu.Lock()
	openStreams.Add(addr, counted)
	var evicted *countedConn
	if openStreams.Len() > room {
		evicted = openStreams.Evict()
	}
	l.mu.Unlock()
	if evicted != nil {
		evicted.Close()
		l.logRefusedStream(evicted, reasonTooManyStreams)
		l.onLimit.Refused(limit.GossipStreams, fmt.Errorf("the last one came from %s", evicted.RemoteAddr()))
	}
	return newStream(l, counted, quotaKey{addr, isMember}, tlsutil.Incoming)
}

func (l *link) logRefusedStream(c net.Conn, reason string) {
	if l.limit.Allow(reason, c.RemoteAddr().String()) {
		l.log.Warn("gossip stream refused", "peer", c.RemoteAddr(), "reason", reason)
	}
}

// countedConn is a connection that calls done when it is closed.
type countedConn struct {
	net.Conn
	done func()
}

func (c *countedConn) Close() error {
	defer c.done()
	return c.Conn.Close()
}

// The open streams also have a limit on their memory. A message can be decrypted only when it is complete, so until then the
// pool buffers the bytes of a peer that may not have the gossip key.

// maxBuffered is the highest limit on the bytes of incomplete messages: see Config.BufferBytes. It is many times what all members of a
// large pool send at once. connlimit.NetworkQuota keeps a few peers from using it up.
const maxBuffered = 128 << 20

var errBufferQuota = errors.New("too much is being received on gossip streams")

// quotaKey identifies the peer to which the bytes of a stream are charged.
type quotaKey struct {
	from   netip.Addr
	member bool // the peer is a member of the pool, and may also use the part of the limit that is reserved for members
}

// reserve counts n more buffered bytes and reports whether they are within the limits. The caller has to release them in either case.
func (l *link) reserve(key quotaKey, n int64) bool {
	before := l.buffered.Add(key.from, n)
	hasRoom := before.ByAddr+n <= int64(connlimit.NetworkQuota(l.bufferBytes, int(before.Total), key.member))
	if !hasRoom {
		l.onLimit.Refused(limit.GossipBytes, fmt.Errorf("the last stream came from %s", key.from))
	}
	return hasRoom
}

// readWithinQuota reads a message of n bytes, and charges them to the peer's quota while it reads. It allocates memory
// only as bytes arrive, because a peer can announce any length.
func (l *link) readWithinQuota(r io.Reader, key quotaKey, n int64) ([]byte, error) {
	var received bytes.Buffer
	defer func() { l.buffered.Release(key.from, int64(received.Len())) }()
	part := make([]byte, min(n, 16<<10))
	for int64(received.Len()) < n {
		got, err := r.Read(part[:min(n-int64(received.Len()), int64(len(part)))])
		received.Write(part[:got])
		withinQuota := l.reserve(key, int64(got))
		switch {
		case !withinQuota:
			return nil, errBufferQuota
		case err == io.EOF && int64(received.Len()) < n:
			return nil, io.ErrUnexpectedEOF
		case err != nil && err != io.EOF:
			return nil, err
		}
	}
	return received.Bytes(), nil
}
