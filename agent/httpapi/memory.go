package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"net/netip"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/internal/peercred"
	"lictor/rpc"
)

// This file keeps clients from exhausting the memory of the agent. A request reserves memory in a budget for its body, for its header
// if it waits, and for a large answer. If the budget has no room, the request waits or is refused.

// maxMemory is the default of Config.MaxMemory. One client address may use half of it. All programs on this machine share one
// address.
const maxMemory = 512 << 20

// These factors say how much memory the body of a request needs, in multiples of its size. An arriving body is copied whenever its
// buffer grows. A KV value is copied into the message for a server. JSON is first decoded into maps and lists; jsonMemory is enough for
// what honest clients send (see also decodedSize).
const (
	arrivingMemory = 2
	valueMemory    = 3
	jsonMemory     = 16
)

// headerMemory is how much memory the header of a waiting request needs, in multiples of
// its size: as text, as parameters, and in the message for a server.
const headerMemory = 4

// memory limits the memory that clients can make the API use.
type memory struct {
	// work counts requests that are running, and their answers.
	work *rpc.Budget
	// bodies counts the parts of bodies that have arrived. It is separate from work, and counts no byte before it arrives. So a
	// client that announces a body and does not send it delays nobody.
	bodies *rpc.Budget
}

func newMemory(cfg *Config) memory {
	// One address has room for the largest body that the settings permit, also on a small machine.
	budget := func(largest int64) *rpc.Budget {
		all := max(cmp.Or(cfg.MaxMemory, maxMemory), 2*largest)
		return rpc.NewBudget(all/2, all)
	}
	value, document := cfg.Data.KVMaxValueSize, max(cfg.Data.TxnMaxReqLen, cfg.MaxBodyBytes, maxBodyBytes)
	return memory{
		work:   budget(max(valueMemory*value, jsonMemory*document)),
		bodies: budget(arrivingMemory * max(largestForm(value), document, maxReportBytes)),
	}
}

// requestMemory is the memory that one request has reserved.
type requestMemory struct {
	work, body  rpc.Reservation // in the budgets memory.work and memory.bodies
	waitTimeout time.Duration   // how long to wait for other requests to release memory

	answerSize      int   // the bytes that the handler last tried to reserve for its answer
	noRoomForAnswer error // why that reservation failed; nil if it succeeded, or if none was needed
	waited          bool  // the request has waited for memory, so its second answer needs no further reservation
}

func (a *API) newRequestMemory(r *http.Request) requestMemory {
	peer := listener.BudgetAddr(remoteAddr(r))
	return requestMemory{
		work: rpc.Reservation{Budget: a.memory.work, Peer: peer}, body: rpc.Reservation{Budget: a.memory.bodies, Peer: peer},
		waitTimeout: a.cfg.StallTimeout,
	}
}

func (m *requestMemory) release() {
	m.work.Release()
	m.body.Release()
}

// reserve reserves n bytes for the request. It returns an error that names the limit if there is no room.
func (r *request) reserve(n int) error { return r.growReservation(&r.memory.work, n) }

// growReservation grows the reservation work to n bytes. It returns an error if there is no room.
func (r *request) growReservation(work *rpc.Reservation, n int) error {
	err := work.Cover(int64(n))
	if err != nil && r.fromOperator() {
		// Other users of this machine must not lock out its operators, so only the total
		// limit applies to operators.
		work.Release()
		work.Peer = netip.Addr{}
		err = work.Cover(int64(n))
	}
	return rpcError(err)
}

// reserveForAnswer reserves memory for an answer of n bytes. If it returns an error, the handler must return that error without writing
// anything. API.run then lets a read wait for memory, and refuses any other request.
func (r *request) reserveForAnswer(n int) error {
	if !r.needsReservation(n) {
		return nil
	}
	r.memory.answerSize, r.memory.noRoomForAnswer = n, r.reserve(n)
	return r.memory.noRoomForAnswer
}

// needsReservation reports whether an answer of n bytes must reserve memory. For small answers, the limit on connections is enough.
func (r *request) needsReservation(n int) bool { return n >= reads.LargeAnswer && !r.memory.waited }

// serveWhenMemoryIsFree waits for memory, and then calls the handler of a read again. Memory gets short when many callers wait for the
// same change, and are all answered at the same time. The handler's first answer is dropped, so that it takes no memory during the
// wait.
func (a *API) serveWhenMemoryIsFree(w http.ResponseWriter, r *request) error {
	r.memory.work.Release()
	if err := r.awaitMemory(r.memory.answerSize); err != nil {
		return err
	}
	r.memory.waited = true
	// The change that the caller waited for has happened: answer at once.
	r.q = r.q.without("index", "hash")
	return a.authorized(w, r)
}

// fromOperator returns whether an operator of this machine sent the request.
func (r *request) fromOperator() bool {
	c := listener.ConnOf(r.Request)
	return c != nil && peercred.Identify(c.Conn).Operator
}

// reserveForHeader reserves memory for the header of a request that waits for a change.
func (r *request) reserveForHeader() error {
	n := len(r.RequestURI)
	for name, values := range r.Header {
		for _, v := range values {
			n += len(name) + len(v)
		}
	}
	return r.reserve(headerMemory * n)
}

// reserveForBody waits until there is memory to process a body that has arrived.
func (r *request) reserveForBody(b []byte) error {
	if r.row.path == kvPath {
		return r.awaitMemory(valueMemory * len(b))
	}
	return r.awaitMemory(decodedSize(b))
}

// decodedSize estimates how much memory a JSON text needs when it is decoded into maps and lists. A text that consists mostly of
// brackets and commas can need 60 times its size.
func decodedSize(b []byte) int {
	const text, object, list, element = 3, 400, 64, 128
	return text*len(b) + object*bytes.Count(b, []byte("{")) + list*bytes.Count(b, []byte("[")) + element*bytes.Count(b, []byte(","))
}

// awaitMemory is like reserve. If there is no room, it waits until other requests release memory, for at most waitTimeout.
func (r *request) awaitMemory(n int) error {
	if r.reserve(n) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.memory.waitTimeout)
	defer cancel()
	return rpcError(r.memory.work.Wait(ctx, int64(n)))
}
