package areas

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// Link is this server's side of one area.
type Link struct {
	Pool *gossip.Pool // set before the Link is added to the Set; see Link.servers

	s                *Set
	net              *network
	mu               sync.Mutex // guards the fields below, and setting Pool
	area             wire.Area
	retryJoinAddrs   map[netip.Addr]bool // the resolved addresses of RetryJoin
	retryJoinChanged chan struct{}       // signaled when RetryJoin has changed

	ctx    context.Context // ends when the link stops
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

// opener opens a connection to a server: with verified TLS, or as the settings for internal RPC say.
type opener func(ctx context.Context, t rpcclient.Target, protocol byte) (net.Conn, error)

// dial opens a connection to the server at addr, and sends the greeting. kind is kindStream, kindPackets or kindTest.
func (l *Link) dial(ctx context.Context, addr string, kind byte, open opener) (net.Conn, error) {
	c, err := open(ctx, rpcclient.Target{Addr: addr, Datacenter: l.datacenterAt(addr), Name: addr}, rpc.ByteGossip)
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

// datacenterAt returns the datacenter of the server at an address. An unknown server is assumed to be in the peer
// datacenter.
func (l *Link) datacenterAt(addr string) string {
	local := l.s.cfg.Datacenter
	for _, m := range members.Servers(l.s.cfg.LAN.ServerMembers()) {
		if m.RPCAddr.String() == addr {
			return local
		}
	}
	atAddr := slices.DeleteFunc(l.servers(), func(m members.Member) bool { return m.RPCAddr.String() != addr })
	// A server of this datacenter can have a different address in the area. Trust its claim to be local only if it is
	// also in the LAN pool. Otherwise, a false announcement could make this server expect the wrong certificate at that
	// address.
	mayBeRemote := func(m members.Member) bool { return m.Datacenter != local || !l.inLAN(m) }
	if len(atAddr) > 0 && !slices.ContainsFunc(atAddr, mayBeRemote) {
		return local
	}
	return l.Area().PeerDatacenter
}

// servers returns the members of the area. It returns nil if Pool is not set yet: the pool can dial before open has
// returned.
func (l *Link) servers() []members.Member {
	l.mu.Lock()
	pool := l.Pool
	l.mu.Unlock()
	if pool == nil {
		return nil
	}
	return members.Servers(pool.ServerMembers())
}

// inLAN reports whether a member of the area is also a server in the LAN pool.
func (l *Link) inLAN(m members.Member) bool {
	return slices.ContainsFunc(members.Servers(l.s.cfg.LAN.ServerMembers()), func(o members.Member) bool {
		return o.ID == m.ID && o.Name+"."+o.Datacenter == m.Name
	})
}

// resolve looks up the hosts in RetryJoin, and stores their IP addresses for knowsAddr.
func (l *Link) resolve(ctx context.Context) {
	resolved := map[netip.Addr]bool{}
	for _, addr := range l.Area().RetryJoin {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = addr
		}
		list, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // the join fails with the same error, and reports it
		for _, ip := range list {
			resolved[ip.Unmap()] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retryJoinAddrs = resolved
}

// knowsAddr reports whether ip is a known server address of the area: it is in RetryJoin, or it belongs to a member.
func (l *Link) knowsAddr(ip netip.Addr) bool {
	l.mu.Lock()
	inRetryJoin := l.retryJoinAddrs[ip]
	l.mu.Unlock()
	return inRetryJoin || slices.ContainsFunc(l.servers(), func(m members.Member) bool { return m.RPCAddr.Addr() == ip })
}

// isMember reports whether the server at an address is a member of the area, or a server of this datacenter.
func (l *Link) isMember(addr string) bool {
	list := append(members.Servers(l.s.cfg.LAN.ServerMembers()), l.servers()...)
	return slices.ContainsFunc(list, func(m members.Member) bool { return m.RPCAddr.String() == addr })
}

// eventBuffer is how many events of a pool may be queued. Dropping an event is harmless, because events only trigger
// Config.Changed.
const eventBuffer = 256

// rejoinEvery is how often a Link retries the join while it has no live server in the peer datacenter.
const rejoinEvery = time.Minute

// start starts the tasks of the link: watching for member events, flooding the local servers into the area, and joining
// the peer datacenter.
func (l *Link) start() {
	l.tasks.Go(l.watchMembers)
	l.tasks.Go(func() { gossip.Flood(l.ctx, l.s.cfg.LAN, l.Pool) })
	l.tasks.Go(l.keepJoined)
}

// watchMembers calls Config.Changed at each change of a member, until the link stops.
func (l *Link) watchMembers() {
	sub := l.Pool.Subscribe(eventBuffer)
	defer sub.Close()
	for {
		select {
		case <-l.ctx.Done():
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
}

// keepJoined keeps this server joined to the peer datacenter, until the link stops. Each round resolves the addresses in RetryJoin,
// joins them if no server of the peer datacenter is alive, and then waits for rejoinEvery. A change of RetryJoin cancels the round,
// so that the next round begins at once.
func (l *Link) keepJoined() {
	for l.ctx.Err() == nil {
		roundCtx, cancelRound := context.WithCancel(l.ctx)
		done := make(chan struct{})
		go func() {
			defer close(done)
			l.resolve(roundCtx)
			if addrs := l.Area().RetryJoin; len(addrs) > 0 && !l.hasLivePeer() {
				l.Pool.RetryJoin(roundCtx, gossip.RetryOptions{Addrs: addrs, Interval: l.s.cfg.RetryInterval})
			}
			select {
			case <-roundCtx.Done():
			case <-time.After(rejoinEvery):
			}
		}()
		select {
		case <-done:
		case <-l.retryJoinChanged:
		}
		cancelRound()
		<-done
	}
}

// hasLivePeer reports whether a server of the other datacenter is alive in the pool.
func (l *Link) hasLivePeer() bool {
	return slices.ContainsFunc(l.servers(), func(m members.Member) bool {
		return m.Alive() && m.Datacenter == l.Area().PeerDatacenter
	})
}

// update stores the new settings of the area. If RetryJoin has changed, it makes keepJoined begin a new round.
func (l *Link) update(area wire.Area) {
	l.mu.Lock()
	old := l.area
	l.area = area
	l.mu.Unlock()
	if !slices.Equal(old.RetryJoin, area.RetryJoin) {
		sleep.Wake(l.retryJoinChanged)
	}
	if old.UseTLS != area.UseTLS {
		l.s.log.Info("a network area has changed its encryption", "peer_datacenter", area.PeerDatacenter, "use_tls", area.UseTLS)
	}
}

func (l *Link) stop() {
	l.cancel()
	if err := l.Pool.Shutdown(); err != nil {
		l.s.log.Warn("the gossip pool of a network area did not shut down cleanly", "error", err)
	}
	l.net.close()
	l.tasks.Wait()
}

// TryTLS opens a TLS connection to each live member. The error names the members for which that fails.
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
			c, err := l.dial(ctx, m.RPCAddr.String(), kindTest, l.s.cfg.Conns.DialVerified)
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
