package rpc

import (
	"context"
	"fmt"
	"math"
	"net/netip"

	"lictor/internal/connlimit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Budget limits the memory that this agent holds for its peers: for each address, and in total. As the total fills up, the
// limit for one address shrinks, so that a few greedy peers leave room for the other peers. Its methods may be called from
// any goroutine.
type Budget struct {
	peerLimit, totalLimit int64             // the limits in bytes: for one address, and in total
	freed                 sleep.Signal      // raised by free
	reserved              connlimit.Counter // in bytes
}

// NewBudget returns a budget with limits in bytes, for one address and in total.
func NewBudget(peerLimit, totalLimit int64) *Budget {
	return &Budget{peerLimit: peerLimit, totalLimit: totalLimit}
}

// reserve reserves n bytes for the peer, or returns an error that names the limit. For
// the zero address only the total limit applies.
func (b *Budget) reserve(peer netip.Addr, n int64) (err error) {
	b.reserved.TryAdd(peer, n, func(held connlimit.Usage) bool {
		err = b.checkLimits(peer, n, held)
		return err == nil
	})
	return err
}

// checkLimits returns an error if the peer may not hold n more bytes.
func (b *Budget) checkLimits(peer netip.Addr, n int64, held connlimit.Usage) error {
	switch {
	case peer.IsValid() && held.ByAddr+n > b.peerLimit:
		return fmt.Errorf("%w: requests and answers of one address may take %d MiB of memory here at one time", wire.ErrBusy, b.peerLimit>>20)
	case held.Total+n > b.totalLimit, peer.IsValid() && held.ByAddr+n > b.share(held.Total-held.ByAddr):
		return fmt.Errorf("%w: requests and answers of all clients may take %d MiB of memory here at one time", wire.ErrBusy, b.totalLimit>>20)
	}
	return nil
}

// share returns how many bytes one address may hold, given the bytes that all other addresses hold. An address gets the
// fraction peerLimit/totalLimit of the remaining memory.
func (b *Budget) share(heldByOthers int64) int64 {
	return int64(float64(b.totalLimit-heldByOthers) / float64(b.totalLimit) * float64(b.peerLimit))
}

// free releases n bytes that the peer has reserved, and wakes the callers of Reservation.Wait.
func (b *Budget) free(peer netip.Addr, n int64) {
	b.reserved.Release(peer, n)
	b.freed.Raise()
}

// unreservedBytes is the memory that a request may use without being counted. Most requests
// need less. The limits on connections and streams bound the sum.
const unreservedBytes = 8 << 10

// unreservedLookupBytes is like unreservedBytes, for tokenLookups. It is enough for the longest secret that an agent looks up.
const unreservedLookupBytes = 32 << 10

// tokenLookups are the methods with which an agent finds the rights of a token. If a full budget refused them, the agent would apply
// acl.down_policy, and any caller could cause that by filling the budget.
var tokenLookups = []string{wire.MethodACLTokenRead, wire.MethodACLPolicyResolve, wire.MethodACLRoleResolve}

// Reservation is the memory that one request has reserved in a Budget. Only one goroutine
// may use it at a time.
type Reservation struct {
	Budget *Budget
	Peer   netip.Addr
	taken  int64 // the reserved bytes
}

// Cover makes the reservation large enough for n bytes, or returns an error that names
// the limit. It reserves nothing if n is at most unreservedBytes.
func (r *Reservation) Cover(n int64) error {
	if n <= unreservedBytes || n <= r.taken {
		return nil
	}
	if err := r.Budget.reserve(r.Peer, n-r.taken); err != nil {
		return err
	}
	r.taken = n
	return nil
}

// limit returns the size of the largest reservation that Cover can ever make.
func (r *Reservation) limit() int64 {
	if r.Peer.IsValid() {
		return r.Budget.peerLimit
	}
	return r.Budget.totalLimit
}

// ResponseShare returns how much to reserve for a response of n bytes. A response of any size must get its turn, although its caller
// has other requests in progress. So it reserves at most half of the limit for one address.
func (b *Budget) ResponseShare(n int) int { return int(min(int64(n), b.peerLimit/2)) }

// Wait is like Cover, but waits until there is room or ctx ends. The reservation must be
// empty.
func (r *Reservation) Wait(ctx context.Context, n int64) error {
	n = min(n, r.Budget.peerLimit) // more than that would never be granted
	for {
		freed := r.Budget.freed.Next()
		err := r.Cover(n)
		if err == nil {
			return nil
		}
		select {
		case <-freed:
		case <-ctx.Done():
			return err
		}
	}
}

// Release gives back all reserved memory. The reservation can be used again.
func (r *Reservation) Release() {
	if r.taken > 0 {
		r.Budget.free(r.Peer, r.taken)
		r.taken = 0
	}
}

// budgetAddr returns the address that a peer's memory is charged to. It is the zero Addr for servers of this datacenter,
// because they forward the requests of many agents.
func (sc *serverConn) budgetAddr(p Peer) netip.Addr {
	if p.Classes()&wire.AllowServer != 0 {
		return netip.Addr{}
	}
	return sc.from
}

// Size limits for request bodies, for Row.Body. Limits.BodyBytes applies to all methods.
const (
	// ShortBody is enough for names, options and a filter, which also fit into a URL.
	ShortBody = 80 << 10
	// AnyBody is for methods that take values, registrations or transactions.
	AnyBody = math.MaxInt
)
