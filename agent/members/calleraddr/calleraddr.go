// Package calleraddr finds out from which addresses the calls of this agent reach the servers.
//
// A server identifies a caller by its certificate or, failing that, by looking up the caller's source address in
// gossip. Gossip has the address that an agent advertises. Behind NAT or a proxy, or on a machine with several
// addresses, the source address is a different one. Only the called server sees it, and each server may see a different
// address.
//
// So the agent asks servers for its source address and announces the answers in its gossip tags. It asks one server of
// its datacenter periodically, and also any server that refuses a call from an unknown caller.
package calleraddr

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

const (
	// callerAddrEvery is how often the agent asks for its source address. A NAT address can change, and the old address
	// may then belong to another machine.
	callerAddrEvery = 5 * time.Minute
	// callerAddrRetry is the delay before a retry if no server answered. On a client agent, it doubles with each call that fails.
	callerAddrRetry = time.Second
	// maxCallerAddrs is how many addresses the agent announces in a pool. A new one replaces the oldest.
	maxCallerAddrs = 6

	// announcementSpreadTime is how long gossip may need to bring a new address to all servers. During that time, a refused call
	// is retried after refusedCallPause.
	announcementSpreadTime = 5 * time.Second
	refusedCallPause       = 50 * time.Millisecond
)

// callerAddr is a source address of this agent's calls that differs from its advertised address.
type callerAddr struct {
	addr   netip.Addr
	seenBy rpcclient.Target // the server that reported addr; Addr is empty for the periodic query
	remote bool             // seenBy is in another datacenter
	since  time.Time        // when the agent began to announce it
}

// Config configures a Tracker.
type Config struct {
	Datacenter                 string
	Server                     bool
	AdvertiseLAN, AdvertiseWAN netip.Addr
	Changed                    func() // is called when the result of Announced has changed; must not block
	Log                        hclog.Logger
}

// Tracker tracks the source addresses of this agent's calls. It implements rpcclient.Introducer.
type Tracker struct {
	cfg     Config
	conns   *rpcclient.Pool
	askAny  func(ctx context.Context, addr *string) error // calls askAnyServer, except in tests
	started time.Time

	mu   sync.Mutex   // guards list
	list []callerAddr // the oldest comes first
}

// New returns a Tracker. It needs UseConnections before its first call.
func New(cfg Config) *Tracker { return &Tracker{cfg: cfg, started: time.Now()} }

// UseConnections sets the pool and the router through which c calls servers. They are not in Config, because the pool is created
// with the Tracker.
func (c *Tracker) UseConnections(conns *rpcclient.Pool, router *rpcroute.Router) {
	c.conns = conns
	c.askAny = func(ctx context.Context, addr *string) error { return c.askAnyServer(ctx, router, addr) }
}

// Announced returns the addresses for the LAN pool or, with remote, for the pools that have other datacenters. The newest comes first.
func (c *Tracker) Announced(remote bool) (addrs []netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, known := range slices.Backward(c.list) {
		if known.remote == remote {
			addrs = append(addrs, known.addr)
		}
	}
	return addrs
}

// Introduce implements rpcclient.Introducer. It is called after a server has refused a call from an unknown caller. It announces the
// source address that this server sees, and reports whether the call should be retried.
func (c *Tracker) Introduce(ctx context.Context, server rpcclient.Target) bool {
	announcedAt, err := c.ask(ctx, server)
	if err == nil && pauseIfSpreading(ctx, announcedAt) {
		return true
	}
	// Just after the start of a client agent, the servers may not know even its advertised address from gossip.
	return !c.cfg.Server && pauseIfSpreading(ctx, c.started)
}

// pauseIfSpreading reports whether an announcement made at announcedAt may still be spreading through gossip. If
// so, it pauses for refusedCallPause first. It returns false if ctx ends.
func pauseIfSpreading(ctx context.Context, announcedAt time.Time) bool {
	if time.Since(announcedAt) > announcementSpreadTime {
		return false
	}
	return sleep.For(ctx, refusedCallPause)
}

// Run keeps the addresses up to date. It returns when ctx ends.
func (c *Tracker) Run(ctx context.Context) error {
	backoff := sleep.Backoff{First: callerAddrRetry, Limit: callerAddrEvery}
	lastConfirmed, failures := time.Now(), 0
	for ctx.Err() == nil {
		pause := callerAddrEvery
		switch _, err := c.ask(ctx, rpcclient.Target{}); {
		case err == nil, errors.Is(err, wire.ErrNoMethod): // servers of Consul lack the method
			failures = 0
		case errors.Is(err, wire.ErrNoServers): // no server was called
			pause = callerAddrRetry
		case c.cfg.Server: // Raft cannot use Introduce, and waits for this answer
			pause = callerAddrRetry
		default:
			failures++
			pause = backoff.Nth(failures)
		}
		if time.Since(lastConfirmed) >= callerAddrEvery {
			c.confirm(ctx)
			lastConfirmed = time.Now()
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// confirm checks that the addresses from Introduce are still right, by asking the same servers again. If a server does not
// answer, confirm forgets the address that it has reported. If a second server still sees that address, the second server
// refuses a call, and Introduce announces the address again.
func (c *Tracker) confirm(ctx context.Context) {
	c.mu.Lock()
	list := slices.Clone(c.list)
	c.mu.Unlock()
	for _, known := range list {
		if known.seenBy.Addr == "" { // this address is from the periodic query, which Run repeats
			continue
		}
		if _, err := c.ask(ctx, known.seenBy); err != nil {
			c.record(callerAddr{seenBy: known.seenBy}) // a record without an address forgets the old one
		}
	}
}

// ask asks a server for the source address of this agent's calls, and records the answer. The zero Target means any
// server of this datacenter. ask returns the time at which the agent began to announce that address, or the zero time
// if it is the advertised address.
func (c *Tracker) ask(ctx context.Context, server rpcclient.Target) (announcedAt time.Time, err error) {
	var text string
	if server.Addr == "" {
		err = c.askAny(ctx, &text)
	} else {
		err = c.conns.Call(ctx, server, wire.MethodStatusCallerAddress, &wire.Empty{}, &text)
	}
	if err != nil {
		return time.Time{}, err
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return time.Time{}, err
	}
	seen := callerAddr{addr: addr.Unmap().WithZone(""), seenBy: server, since: time.Now()}
	advertised := c.cfg.AdvertiseLAN
	seen.remote = server.Addr != "" && server.Datacenter != c.cfg.Datacenter
	if seen.remote {
		advertised = c.cfg.AdvertiseWAN
	}
	if seen.addr == advertised.Unmap() {
		seen.addr = netip.Addr{} // gossip has this address already, so there is nothing to announce
	}
	return c.record(seen), nil
}

// askAnyServer asks one server of this datacenter for the source address of this agent's calls. A client agent asks the server in use.
// All agents do that regularly, so the call must not use FailFast, which connects to every server.
func (c *Tracker) askAnyServer(ctx context.Context, router *rpcroute.Router, addr *string) error {
	servers := router.Servers(c.cfg.Datacenter) // on a server, only the others
	if len(servers) == 0 {
		return wire.ErrNoServers
	}
	if c.cfg.Server {
		return router.CallServer(ctx, c.cfg.Datacenter, servers[0].Addr, wire.MethodStatusCallerAddress, &wire.Empty{}, addr)
	}
	return router.Call(ctx, wire.MethodStatusCallerAddress, &wire.Empty{}, addr, rpcroute.CallOptions{})
}

// record replaces the address that the server seen.seenBy reported earlier, and updates the gossip tags. seen.addr is
// zero if there is nothing to announce for that server. record returns the time at which the agent began to announce
// the address, or the zero time.
func (c *Tracker) record(seen callerAddr) (announcedAt time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.list)
	c.list = slices.DeleteFunc(c.list, func(known callerAddr) bool { return known.seenBy == seen.seenBy && known.addr != seen.addr })
	if len(c.list) < before {
		c.cfg.Changed()
	}
	if !seen.addr.IsValid() {
		return time.Time{}
	}
	var samePool []int // indexes in c.list
	for i, known := range c.list {
		if known.remote != seen.remote {
			continue
		}
		if known.addr == seen.addr {
			return known.since
		}
		samePool = append(samePool, i)
	}
	if len(samePool) == maxCallerAddrs {
		c.list = slices.Delete(c.list, samePool[0], samePool[0]+1)
	}
	c.list = append(c.list, seen)
	c.cfg.Log.Info("this agent's calls reach the servers from a different address than it advertises, so it announces both",
		"address", seen.addr, "other_datacenter", seen.remote)
	c.cfg.Changed()
	return seen.since
}
