package gossip

import (
	"net"
	"net/netip"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

// silentConn is a connection from an address, on which nothing arrives.
type silentConn struct {
	net.Conn
	from     netip.Addr
	isClosed bool
}

func (c *silentConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.from, 1))
}
func (c *silentConn) Close() error { c.isClosed = true; return nil }

// The streams of non-members stay within the files that the agent has, and the newest one is always admitted.
func TestStreamsOfNonMembers(t *testing.T) {
	for _, row := range []struct {
		room, busy int // connections that the agent has room for, and that other ports use
		want       int
		limit      limit.Name
	}{{5000, 0, maxStreams, limit.GossipStreams}, {100, 40, 60, limit.Connections}, {100, 100, streamsWhenFull, limit.GossipStreams}} {
		reported := map[limit.Name]int{}
		l := newLink(hclog.NewNullLogger())
		l.onLimit = func(name limit.Name, _ error) { reported[name]++ }
		l.conns = connlimit.NewConns(row.room, l.onLimit)
		for range row.busy {
			slot, _ := l.conns.Admit(netip.Addr{}, nil)
			slot.MarkBusy()
		}
		conns := make([]silentConn, 1100)
		from := netip.MustParseAddr("2001:db8::")
		for i := range conns {
			from = from.Next()
			conns[i].from = from
			if stream := l.admit(&conns[i]); stream.quotaKey.from != from {
				t.Fatalf("%s is counted as %s", from, stream.quotaKey.from)
			}
		}
		closed := len(conns) - row.want
		for i, c := range conns {
			if c.isClosed != (i < closed) {
				t.Fatalf("%+v: stream %d is closed: %t", row, i, c.isClosed)
			}
		}
		if reported[row.limit] == 0 {
			t.Errorf("%+v: the reports are %v", row, reported)
		}
	}
}
