package dns

import (
	"cmp"
	"container/list"
	"context"
	"sync"

	"lictor/internal/limit"
)

// This file counts the questions that wait. Each has a place in the queue of its destination. A destination gets a limited number of calls
// at a time, and further questions wait for their turn. So a destination that hangs holds up only its own questions. Questions to
// recursors take no turns, because one dead domain would hold up all other names: see askRecursors.
//
// All places share one budget of memory. When it is spent, a new question takes the place of the one that has waited longest, whose
// destination most likely hangs. A queue exists only while it has a place, so the budget also bounds the queues of invented names.

// destination is what a question waits for.
type destination struct {
	kind   destinationKind
	dc     string // "" for the agent's own
	query  string // the name of a prepared query
	client *conn
}

type destinationKind uint8

const (
	toServers       destinationKind = iota
	toPreparedQuery                 // which may hang by itself, if it fails over to another datacenter
	toCatalogScan                   // see askOwners
	toRecursors
	toClient // a TCP client that has yet to accept an answer
)

// The results of turnsAt.
const (
	maxLookups       = 64  // as many streams as an RPC session keeps open; more would be opened and closed for each burst
	maxRemoteLookups = 256 // for another datacenter or a prepared query, whose answers take longer
	maxScans         = 8   // a scan costs a server as much as a hundred lookups
)

// turnsAt returns how many calls a destination gets at the same time.
func (s *Server) turnsAt(to destination) int {
	switch {
	case to.kind == toCatalogScan:
		return maxScans
	case to.kind == toServers && to.dc == "":
		return maxLookups
	}
	return maxRemoteLookups
}

var destinationNames = [...]string{
	toServers: "servers", toPreparedQuery: "a prepared query", toCatalogScan: "a search of the catalog", toRecursors: "recursors",
	toClient: "a TCP client",
}

// placeBytes is the memory of a place apart from its message: a goroutine, its contexts, and a call.
const placeBytes = 32 << 10

// waitingRoom has the places of all questions that wait. It is safe for concurrent use.
type waitingRoom struct {
	budget  int // in bytes
	turnsAt func(destination) int
	refused func(destination)

	mu     sync.Mutex // guards the fields below, and those of places and queues that say so
	used   int        // bytes of the places in byAge
	ending int        // bytes of the places that were evicted, and whose goroutines have not left yet
	byAge  list.List  // of *place, the oldest first
	queues map[destination]*queue
}

// queue stands for the places of one destination.
type queue struct {
	to    destination
	turns chan struct{} // has one element for each running call
	bytes int           // of its places, evicted or not; guarded by waitingRoom.mu
}

// place is the right of one goroutine to wait. Only that goroutine calls its methods.
type place struct {
	room  *waitingRoom
	bytes int
	stop  func() // ends the wait

	queue *queue        // written under room.mu
	age   *list.Element // in room.byAge, or nil after an eviction; guarded by room.mu
}

// enter returns a place of the given size in bytes, or nil if there is no room. The caller must leave the place. If another question takes
// the place before that, stop is called, which must end the wait.
func (w *waitingRoom) enter(to destination, bytes int, stop func()) *place {
	var p *place
	var evicted []place
	w.mu.Lock()
	evictedFallBehind := w.ending >= w.budget/4 // they hold their memory until they have left
	for w.used+bytes > w.budget && !evictedFallBehind {
		victim := w.victimLocked(to)
		if victim == nil {
			break
		}
		evicted = append(evicted, w.evictLocked(victim))
	}
	if w.used+bytes <= w.budget {
		p = w.addLocked(to, bytes, stop)
	}
	w.mu.Unlock()
	for _, old := range evicted {
		old.stop()
		w.refused(old.queue.to)
	}
	if p == nil {
		w.refused(to)
	}
	return p
}

// enterIfIdle is like enter, for work that only makes an answer faster. It returns nil unless half of the budget is free.
func (w *waitingRoom) enterIfIdle(to destination, bytes int, stop func()) *place {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.used+bytes > w.budget/2 {
		return nil
	}
	return w.addLocked(to, bytes, stop)
}

// isHalfFull reports whether half of the budget is in use.
func (w *waitingRoom) isHalfFull() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.used > w.budget/2
}

// victimLocked returns the oldest place that a new question for a destination may take, or nil if there is none.
//
// A destination with a quarter of the budget may not take the places of others: a flood of its questions would replace all places faster
// than a distant datacenter can answer. Only the recursors then give up their own oldest place, because they may hang for one domain and
// answer for all others.
func (w *waitingRoom) victimLocked(to destination) *place {
	own := w.queues[to]
	isCrowded := own != nil && own.bytes >= w.budget/4
	if isCrowded && to.kind != toRecursors {
		return nil
	}
	for e := w.byAge.Front(); e != nil; e = e.Next() {
		if p := e.Value.(*place); !isCrowded || p.queue == own {
			return p
		}
	}
	return nil
}

// evictLocked frees a place, and returns a copy of it.
func (w *waitingRoom) evictLocked(p *place) place {
	w.byAge.Remove(p.age)
	p.age = nil
	w.used -= p.bytes
	w.ending += p.bytes
	return *p
}

func (w *waitingRoom) addLocked(to destination, bytes int, stop func()) *place {
	p := &place{room: w, bytes: bytes, stop: stop}
	p.age = w.byAge.PushBack(p)
	w.used += bytes
	p.joinQueueLocked(to)
	return p
}

func (p *place) joinQueueLocked(to destination) {
	if p.queue = p.room.queues[to]; p.queue == nil {
		p.queue = &queue{to: to, turns: make(chan struct{}, p.room.turnsAt(to))}
		p.room.queues[to] = p.queue
	}
	p.queue.bytes += p.bytes
}

func (p *place) leaveQueueLocked() {
	if p.queue.bytes -= p.bytes; p.queue.bytes == 0 {
		delete(p.room.queues, p.queue.to)
	}
}

// moveTo moves the place to the queue of another destination. It must not be called during a turn.
func (p *place) moveTo(to destination) {
	if p.queue.to == to {
		return
	}
	p.room.mu.Lock()
	defer p.room.mu.Unlock()
	p.leaveQueueLocked()
	p.joinQueueLocked(to)
}

// leave frees the place.
func (p *place) leave() {
	w := p.room
	w.mu.Lock()
	defer w.mu.Unlock()
	p.leaveQueueLocked()
	if p.age == nil {
		w.ending -= p.bytes
		return
	}
	w.byAge.Remove(p.age)
	w.used -= p.bytes
}

// takeTurn waits until the destination of the place may get another call, or until ctx ends. Without an error, the caller must call endTurn.
func (p *place) takeTurn(ctx context.Context) error {
	select {
	case p.queue.turns <- struct{}{}:
		return nil
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	select {
	case p.queue.turns <- struct{}{}:
		return nil
	case <-ctx.Done():
		if ctx.Err() == context.DeadlineExceeded {
			p.room.refused(p.queue.to)
		}
		return ctx.Err()
	}
}

func (p *place) endTurn() { <-p.queue.turns }

// waitFor must be called before q waits for a destination. It returns errWouldBlock if q has no place.
func (q *query) waitFor(to destination) error {
	q.waitsFor = to
	if q.place == nil {
		return errWouldBlock
	}
	q.place.moveTo(to)
	return nil
}

// admit gives a place to a question whose first attempt has returned errWouldBlock. It returns the context for the second attempt, and a
// function that frees the place. ok is false if there is no room.
func (s *Server) admit(ctx context.Context, q *query) (_ context.Context, leave func(), ok bool) {
	ctx, cancel := context.WithCancel(ctx)
	if q.place = s.waiting.enter(q.waitsFor, q.waitingBytes(), cancel); q.place == nil {
		cancel()
		return nil, nil, false
	}
	return ctx, func() { cancel(); q.place.leave() }, true
}

// waitingBytes returns the size of the place for q.
func (q *query) waitingBytes() int {
	const unpackedFactor = 32 // a message that consists of empty options grows by that much when it is unpacked and forwarded
	bytes := placeBytes + unpackedFactor*q.size
	if !q.tcp {
		bytes += q.maxSize() // the buffer for a recursor's answer, and then for our own; over TCP, Server.send counts the answer
	}
	return bytes
}

// reportFull reports that a question for a destination has got no place or no turn, or has lost its place.
func (s *Server) reportFull(to destination) {
	s.cfg.Limits.Refused(limit.DNSPending, nil)
	s.log.warnLimited("too many questions wait, giving up on some", "limit", limit.DNSPending,
		"waiting_for", destinationNames[to.kind], "datacenter", cmp.Or(to.dc, s.cfg.Datacenter))
}
