package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
)

// raftAddrs finds the addresses at which Raft reaches the servers of this datacenter. Gossip is the first to show that
// a server has moved, but anyone with the gossip key can claim a move. So raftAddrs asks the server at the new address
// for its node ID. Until the ID is confirmed, the address in the Raft configuration stays in use.
type raftAddrs struct {
	members func() []gossip.Member // returns the servers in the LAN pool
	// ask returns the node ID of the server at addr.
	ask func(ctx context.Context, addr string) (id string, err error)

	mu    sync.Mutex // guards asked
	asked map[addrCheck]addrCheckResult
}

// addrCheck identifies one of the two checks for a server: is the server at its address in gossip, or is it at its
// address in the Raft configuration?
type addrCheck struct {
	id           string // the node ID that is expected
	atConfigured bool   // the address is that of the Raft configuration
}

// addrCheckResult is the cached result of the last attempt of an addrCheck.
type addrCheckResult struct {
	addr    string
	askedAt time.Time
	ok      bool
}

// Raft's heartbeats wait while an address is checked. So the timeout is short, and a failed
// attempt is not repeated at once.
const (
	addrCheckTimeout = time.Second
	addrCheckRetry   = 5 * time.Second
)

// find returns the address of a server, or false if gossip does not show the server. configuredAddr is its address in the Raft
// configuration, or "" if it has none there. If the two addresses differ, the one in gossip is used once it is confirmed. It is
// also used without a confirmation if another server seems to have taken the configured address.
func (r *raftAddrs) find(id, configuredAddr string) (string, bool) {
	servers := r.members()
	gossipAddr := members.ServerAddr(servers, id)
	switch {
	case gossipAddr == "":
		return "", false
	case gossipAddr == configuredAddr || configuredAddr == "":
		return gossipAddr, true
	case r.confirm(addrCheck{id: id}, gossipAddr):
		return gossipAddr, true
	case claimedByOther(servers, id, configuredAddr) && !r.confirm(addrCheck{id: id, atConfigured: true}, configuredAddr):
		return gossipAddr, true // the other server must not get the Raft messages for the server id
	}
	return configuredAddr, true
}

// claimedByOther reports whether gossip shows a server other than id at addr.
func claimedByOther(servers []gossip.Member, id, addr string) bool {
	return slices.ContainsFunc(members.Servers(servers), func(s members.Member) bool {
		return s.Answers() && s.ID != id && s.RPCAddr.String() == addr
	})
}

// confirm reports whether the server at addr has the node ID check.id. It asks that server, unless the cached result is
// still valid.
func (r *raftAddrs) confirm(check addrCheck, addr string) bool {
	r.mu.Lock()
	last := r.asked[check]
	wasConfirmed := last.addr == addr && last.ok
	// A confirmation of the configured address expires, because another server may take that address at any time.
	staysConfirmed := wasConfirmed && !check.atConfigured
	if staysConfirmed || time.Since(last.askedAt) < addrCheckRetry {
		r.mu.Unlock()
		return wasConfirmed
	}
	// Callers that come while the server is being asked get the previous result, and do not ask too.
	r.asked[check] = addrCheckResult{addr: addr, askedAt: time.Now(), ok: wasConfirmed}
	r.mu.Unlock()

	ok := r.hasID(check, addr)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked[check] = addrCheckResult{addr: addr, askedAt: time.Now(), ok: ok}
	return ok
}

// hasID asks the server at addr whether it has the node ID check.id. At the address in gossip, an error reply also counts
// as a confirmation, because Consul servers do not know the method.
func (r *raftAddrs) hasID(check addrCheck, addr string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), addrCheckTimeout)
	defer cancel()
	id, err := r.ask(ctx, addr)
	if err == nil {
		return id == check.id
	}
	_, isReply := errors.AsType[rpc.RemoteError](err)
	return isReply && !check.atConfigured
}
