package agent

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"lictor/rpc"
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
func (a *Agent) introducing(ctx context.Context) bool {
	if time.Since(a.callsFrom.Load().since) > introduction {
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
		if addr, err := a.askCallerAddr(ctx); err == nil {
			a.announceCallerAddr(addr)
		} else if !errors.Is(err, wire.ErrNoMethod) { // an older server, or one of another make
			pause = callerAddrRetry
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// askCallerAddr returns the address from which another server sees the calls of this agent.
func (a *Agent) askCallerAddr(ctx context.Context) (addr netip.Addr, err error) {
	var text string
	dc := a.cfg.Load().Node.Datacenter
	if a.server == nil {
		err = a.router.Call(ctx, wire.MethodStatusCallerAddress, &wire.Empty{}, &text, rpc.CallOptions{FailFast: true})
	} else if others := a.router.Servers(dc); len(others) > 0 {
		err = a.router.CallServer(ctx, dc, others[0].Addr, wire.MethodStatusCallerAddress, &wire.Empty{}, &text)
	} else {
		return addr, wire.ErrNoServers
	}
	if err != nil {
		return addr, err
	}
	return netip.ParseAddr(text)
}

// announceCallerAddr announces addr, unless it is the one that this agent advertises.
func (a *Agent) announceCallerAddr(addr netip.Addr) {
	if own, ok := netip.AddrFromSlice(a.lan.LocalMember().Addr); ok && own.Unmap() == addr.Unmap() {
		addr = netip.Addr{}
	}
	if a.callsFrom.Load().addr == addr {
		return
	}
	a.callsFrom.Store(&callerAddr{addr, time.Now()})
	if addr.IsValid() {
		a.log.Info("calls of this agent reach the servers from another address than the one that it advertises, so it announces both", "address", addr)
	}
	a.announceSoon()
}
