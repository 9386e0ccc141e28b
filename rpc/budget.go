package rpc

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// Budget counts the memory that an agent holds for the requests of its callers. The HTTP API and the RPC server share one. A request
// that finds no room waits its turn, if it can. The methods may be called from any goroutine.
//
// A request that waits may already hold memory, such as half of its body. If all requests did that, none could finish. So for each Use,
// one request at a time may overdraw the budget: the oldest one that waits. A request that needs memory for several uses may
// wait for them only in the order of their constants.
type Budget struct {
	peerLimit, totalLimit int64            // in bytes
	fits                  func(int64) bool // see Within

	mu         sync.Mutex // guards the fields below
	used       int64
	usedFor    [numUses]int64
	usedBy     map[netip.Addr]int64 // only for reservations with a Peer
	overdrawn  [numUses]bool        // a reservation has the overdraft of this use
	queue      []*waiter            // sorted by ticket
	lastTicket uint64
}

// Use is the purpose of a Reservation. Each use stops at its own level of the budget, so that a flood of new requests leaves room to
// finish the accepted ones, and a flood of the HTTP API leaves room for other agents.
type Use int

// The uses.
const (
	ForAnything Use = iota // may fill the budget, and never overdraws it
	ForForm                // a form of the web pages, which then call the API
	ForBody                // the body of an HTTP request
	ForWork                // to decode that body
	ForAnswer              // the response, which its reader may take slowly
	ForLasting             // what a caller can hold for minutes: a blocking query, a large HTTP header
	ForCall                // an RPC request
	ForReply               // its reply
	numUses
)

// eighths says up to which level each use may fill the budget.
var eighths = [numUses]int64{ForAnything: 8, ForForm: 4, ForBody: 5, ForWork: 6, ForAnswer: 5, ForLasting: 7, ForCall: 7, ForReply: 8}

// lastingEighths limits the sum of ForLasting, because no other request can wait for that memory.
const lastingEighths = 2

// MemoryWait is how long a request waits for memory before it is refused.
const MemoryWait = 30 * time.Second

// RecheckMemoryEvery is how often a request that waits looks at the agent's memory. The runtime does not signal that some was freed.
const RecheckMemoryEvery = 100 * time.Millisecond

// unreservedBytes is the memory that a request may use without being counted. Most requests
// need less. The limits on connections and streams bound the sum.
const unreservedBytes = 8 << 10

// NewBudget returns a budget of totalLimit bytes. peerLimit applies to the reservations with the same Peer.
func NewBudget(peerLimit, totalLimit int64) *Budget {
	return &Budget{peerLimit: peerLimit, totalLimit: totalLimit, fits: anySizeFits, usedBy: map[netip.Addr]int64{}}
}

func anySizeFits(int64) bool { return true }

// Within limits the budget to the sizes that fit into the agent's memory at the moment, because watches and data may have taken what the
// budget counts on. It must be called before all other methods, and returns b.
func (b *Budget) Within(fits func(bytes int64) bool) *Budget {
	b.fits = fits
	return b
}

// FitsInMemory reports whether the agent has memory for that many bytes at the moment, whatever the budget permits.
func (b *Budget) FitsInMemory(bytes int64) bool { return b.fits(bytes) }

// HasMemoryToSpare reports whether the agent has memory for another quarter of the budget.
func (b *Budget) HasMemoryToSpare() bool { return b.fits(b.totalLimit / 4) }

// ResponseShare returns how much to reserve for a response of n bytes. A response of any size must get its turn, and its reader may be
// slow. So it reserves at most a quarter of the budget.
func (b *Budget) ResponseShare(n int) int { return int(min(int64(n), b.totalLimit/4, b.peerLimit/2)) }

// Queued returns how many requests wait for memory.
func (b *Budget) Queued() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.queue)
}

// Reservation is the memory that one request has reserved in a Budget. Only one goroutine
// may use it at a time.
type Reservation struct {
	Budget *Budget
	Use    Use
	// Peer is optional. An agent leaves it zero, because one address may be a proxy for any number of callers.
	Peer netip.Addr

	taken     int64  // the reserved bytes
	counted   int64  // the part of taken that is no overdraft
	ticket    uint64 // the place in the queue, from the first wait until Release
	overdraws bool
}

// waiter is a call of Reservation.Wait.
type waiter struct {
	r       *Reservation
	n       int64
	granted chan struct{}
}

// Covers reports whether n bytes need no more memory than the reservation has. A few kilobytes need none.
func (r *Reservation) Covers(n int64) bool { return n <= max(unreservedBytes, r.taken) }

// Cover grows the reservation to n bytes. If there is no room, it returns an error that names the limit.
func (r *Reservation) Cover(n int64) error {
	if r.Covers(n) {
		return nil
	}
	b := r.Budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if !r.overdraws && !b.fitsLocked(r, n) {
		return r.noRoom()
	}
	b.resizeLocked(r, n)
	return nil
}

// Wait is like Cover, but waits until it is the turn of this request, or ctx ends.
func (r *Reservation) Wait(ctx context.Context, n int64) error {
	if r.Use == ForAnything {
		n = min(n, r.Largest()) // more than that would never be granted
	}
	if r.Covers(n) {
		return nil
	}
	b := r.Budget
	w := b.grantOrEnqueue(r, n)
	if w == nil {
		return nil
	}
	for ctx.Err() == nil {
		select {
		case <-w.granted:
			return nil
		case <-time.After(RecheckMemoryEvery):
			b.retry(w)
		case <-ctx.Done():
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.Covers(n) { // granted at the last moment
		return nil
	}
	b.queue = slices.DeleteFunc(b.queue, func(other *waiter) bool { return other == w })
	return r.noRoom()
}

// Release gives back all reserved memory. The reservation can be used again.
func (r *Reservation) Release() {
	r.ticket = 0
	if r.taken == 0 {
		return
	}
	b := r.Budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.overdraws {
		r.overdraws, b.overdrawn[r.Use] = false, false
	}
	b.resizeLocked(r, 0)
	b.queue = slices.DeleteFunc(b.queue, func(w *waiter) bool {
		granted := b.grantLocked(w.r, w.n)
		if granted {
			close(w.granted)
		}
		return granted
	})
}

// Largest returns the size of the largest reservation that Cover can ever make.
func (r *Reservation) Largest() int64 {
	if r.Peer.IsValid() {
		return min(r.Budget.peerLimit, r.Budget.level(r.Use))
	}
	return r.Budget.level(r.Use)
}

func (r *Reservation) noRoom() error {
	return limit.Memory.Errorf("%w, which may take %d MiB at one time", wire.ErrNoMemory, r.Budget.totalLimit>>20)
}

// level returns how many bytes of the budget may be used after a reservation for use has grown.
func (b *Budget) level(use Use) int64 { return b.totalLimit * eighths[use] / 8 }

// grantOrEnqueue grows r to n bytes and returns nil, or else puts r into the queue.
func (b *Budget) grantOrEnqueue(r *Reservation, n int64) *waiter {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.grantLocked(r, n) {
		return nil
	}
	if r.ticket == 0 {
		b.lastTicket++
		r.ticket = b.lastTicket
	}
	w := &waiter{r, n, make(chan struct{})}
	place, _ := slices.BinarySearchFunc(b.queue, r.ticket, func(w *waiter, ticket uint64) int { return cmp.Compare(w.r.ticket, ticket) })
	b.queue = slices.Insert(b.queue, place, w)
	return w
}

// retry grants the memory for which w waits, if that fits by now. Budget.fits can change without a Release.
func (b *Budget) retry(w *waiter) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !w.r.Covers(w.n) && b.grantLocked(w.r, w.n) {
		close(w.granted)
		b.queue = slices.DeleteFunc(b.queue, func(other *waiter) bool { return other == w })
	}
}

// grantLocked grows r to n bytes if they fit, or if r has or can get the overdraft.
func (b *Budget) grantLocked(r *Reservation, n int64) bool {
	switch {
	case r.overdraws, b.fitsLocked(r, n):
	case r.Use != ForAnything && !b.overdrawn[r.Use]:
		r.overdraws, b.overdrawn[r.Use] = true, true
	default:
		return false
	}
	b.resizeLocked(r, n)
	return true
}

func (b *Budget) fitsLocked(r *Reservation, n int64) bool {
	more := n - r.taken
	tooMuchLasts := r.Use == ForLasting && b.usedFor[ForLasting]+more > b.totalLimit*lastingEighths/8
	exceedsPeerLimit := r.Peer.IsValid() && b.usedBy[r.Peer]+more > b.peerLimit
	needed := b.used + more + b.margin(r.Use, n)
	return needed <= b.level(r.Use) && !tooMuchLasts && !exceedsPeerLimit && b.fits(needed)
}

// margin returns how much room a reservation of n bytes must leave below its level. A response leaves its own size, up to an eighth of
// the budget, so that slow readers hold up neither other work nor smaller responses.
func (b *Budget) margin(use Use, n int64) int64 {
	if use != ForAnswer && use != ForReply {
		return 0
	}
	return min(n, b.totalLimit/8)
}

func (b *Budget) resizeLocked(r *Reservation, n int64) {
	r.taken = n
	if r.overdraws { // an overdraft takes no room from other uses
		return
	}
	more := n - r.counted
	r.counted = n
	b.used += more
	b.usedFor[r.Use] += more
	if r.Peer.IsValid() {
		if b.usedBy[r.Peer] += more; b.usedBy[r.Peer] == 0 {
			delete(b.usedBy, r.Peer)
		}
	}
}
