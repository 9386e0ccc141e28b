package agent

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"lictor/rpc/wire"
)

// Servers find out who calls by looking up the caller's address in gossip, unless a certificate says it.
// Gossip has the address that an agent advertises. Behind NAT, or on a machine with several addresses, the
// agent's calls come from another address, which only the servers see. So the agent asks a server for that
// address, and announces it in gossip, too.

// callerAddrEvery is how often the agent asks again. The address behind NAT can change.
const callerAddrEvery = 5 * time.Minute

// callerAddrRetry is the pause until the agent asks again if no server has answered.
const callerAddrRetry = time.Second

// callerAddr is an address from which calls of this agent come.
type callerAddr struct {
	addr  netip.Addr // zero if it is the one that the agent advertises
	since time.Time  // when the agent began to announce it, or started
}

// introduction is how long all servers may need to hear of a new address, and introductionPause how long to wait
// before a call is tried again meanwhile.
const (
	introduction      = 5 * time.Second
	introductionPause = 50 * time.Millisecond
)

// introducing waits a moment if the servers may not know yet from where this agent calls. It returns false if they
// do, or if ctx has ended.
func (c *callerAddr) introducing(ctx context.Context) bool {
	if time.Since(c.since) > introduction {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(introductionPause):
		return true
	}
}

// followCallerAddr keeps a.callsFrom up to date. It returns when ctx ends.
func (a *Agent) followCallerAddr(ctx context.Context) error {
	for ctx.Err() == nil {
		pause := callerAddrEvery
		if err := a.updateCallerAddr(ctx); err != nil && !errors.Is(err, wire.ErrNoMethod) { // an older server, or one of Consul
			pause = callerAddrRetry
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// updateCallerAddr asks for the address, and announces it unless it is the one that this agent advertises.
func (a *Agent) updateCallerAddr(ctx context.Context) error {
	var text string
	if err := a.servers.askCallerAddr(ctx, &text); err != nil {
		return err
	}
	addr, err := netip.ParseAddr(text)
	if err != nil {
		return err
	}
	if own, ok := netip.AddrFromSlice(a.lan.LocalMember().Addr); ok && own.Unmap() == addr.Unmap() {
		addr = netip.Addr{}
	}
	if a.callsFrom.Load().addr == addr {
		return nil
	}
	a.callsFrom.Store(&callerAddr{addr, time.Now()})
	if addr.IsValid() {
		a.log.Info("calls of this agent reach the servers from another address than the one that it advertises, so it announces both", "address", addr)
	}
	a.announceSoon()
	return nil
}
