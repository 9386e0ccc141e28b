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

// This file keeps clients from exhausting the memory of the agent. A request reserves memory in up to three budgets (see the type
// memory). If a budget has no room, the request waits or is refused.
//
//   - headers: to parse a large header, or a large form of the web UI.
//   - bodies: to receive the body.
//   - work: to decode the body, to wait for a change, and to send a large answer.

// maxMemory is the default of Config.MaxMemory. One client address may use half of it. All programs on this machine share one
// address.
const maxMemory = 512 << 20

// These factors say how much memory the body of a request needs, in multiples of its size.
//
// jsonMemory is a rule of thumb, and only converts a limit on the size of bodies into a limit on memory. An actual JSON body
// reserves the sum of two estimates from its text: decodedSize and longListsSize.
const (
	arrivingMemory = 2  // an arriving body is copied whenever its buffer grows
	valueMemory    = 3  // a KV value is copied into the message for a server
	jsonMemory     = 16 // usual JSON, decoded into maps and lists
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
	// headers counts large headers, and large forms of the web UI. Usual requests do not use this budget, so they work even if it is full.
	headers *rpc.Budget
}

func newMemory(cfg *Config) memory {
	// One address may use half of a budget. So a budget is at least twice the largest reservation that the settings permit, even if
	// MaxMemory is lower.
	budget := func(largest int64) *rpc.Budget {
		total := max(cmp.Or(cfg.MaxMemory, maxMemory), 2*largest)
		return rpc.NewBudget(total/2, total)
	}
	maxValue, maxJSON := cfg.Data.KVMaxValueSize, max(cfg.Data.TxnMaxReqLen, cfg.MaxBodyBytes, maxBodyBytes)
	// The largest body is a form of the web UI with a KV value, a JSON request, or check results whose output is not shortened yet.
	largestBody := max(largestForm(maxValue), maxJSON, maxReportBytes)
	headers := max(cmp.Or(cfg.MaxMemory, maxMemory)/4, 4*listener.MaxHeaderCost)
	return memory{
		headers: rpc.NewBudget(headers/2, headers),
		work:    budget(max(valueMemory*maxValue, jsonMemory*maxJSON)),
		bodies:  budget(arrivingMemory * largestBody),
	}
}

// requestMemory is the memory that one request has reserved.
type requestMemory struct {
	work, body  rpc.Reservation // in the budgets memory.work and memory.bodies
	waitTimeout time.Duration   // how long to wait for other requests to release memory

	answerSize int   // the bytes that the handler last tried to reserve for its answer
	answerErr  error // why that reservation failed; nil if it succeeded, or if none was needed
	waited     bool  // serveWhenMemoryIsFree has reserved memory for the answer, and runs the handler again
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

// reserveWorkMemory grows the request's reservation in the work budget to a total of n bytes: calls do not add up. It returns an error
// that names the limit if there is no room.
func (r *request) reserveWorkMemory(n int) error { return r.growReservation(&r.memory.work, n) }

// growReservation grows a reservation to n bytes. It returns an error if there is no room.
func (r *request) growReservation(reservation *rpc.Reservation, n int) error {
	err := reservation.Cover(int64(n))
	if err != nil && r.fromOperator() {
		// Other users of this machine must not lock out its operators, so only the total
		// limit applies to operators.
		reservation.Release()
		reservation.Peer = netip.Addr{} // the zero address has no limit of its own
		err = reservation.Cover(int64(n))
	}
	return rpcError(err)
}

// reserveForAnswer reserves work memory for an answer of n bytes. If it returns an error, the handler must return that error without
// writing anything. API.run then lets a read wait for memory, and refuses any other request.
func (r *request) reserveForAnswer(n int) error {
	if !r.needsReservation(n) {
		return nil
	}
	r.memory.answerSize = r.memory.work.Budget.ResponseShare(n)
	r.memory.answerErr = r.reserveWorkMemory(r.memory.answerSize)
	return r.memory.answerErr
}

// needsReservation reports whether an answer of n bytes must reserve memory. For small answers, the limit on connections is enough.
func (r *request) needsReservation(n int) bool { return n >= reads.LargeAnswer && !r.memory.waited }

// serveWhenMemoryIsFree waits for memory, and then calls the handler of a read again. Memory gets short when many callers wait for the
// same change, and are all answered at the same time. The handler's first answer is dropped, so that it takes no memory during the
// wait.
func (a *API) serveWhenMemoryIsFree(w http.ResponseWriter, r *request) error {
	r.memory.work.Release()
	if err := r.awaitWorkMemory(r.memory.answerSize); err != nil {
		return err
	}
	r.memory.waited = true
	// The change that the caller waited for has happened: answer at once.
	r.q = r.q.without("index", "hash")
	return a.authorizeAndHandle(w, r)
}

// fromOperator returns whether an operator of this machine sent the request.
func (r *request) fromOperator() bool {
	c := listener.ConnOf(r.Request)
	return c != nil && peercred.Identify(c.Conn).Operator
}

// reserveWorkMemoryForWait reserves the memory that a request occupies while it waits for a change: the copies of its header.
func (r *request) reserveWorkMemoryForWait() error {
	return r.reserveWorkMemory(headerMemory * headerSize(r.Request))
}

// headerSize returns the size of a request's header with its URL, in bytes.
func headerSize(r *http.Request) int {
	n := len(r.RequestURI)
	for name, values := range r.Header {
		for _, v := range values {
			n += len(name) + len(":\r\n") + len(v)
		}
	}
	return n
}

// reserveInHeadersBudget reserves memory for a header or a form of n bytes: enough to parse the text, and for an answer that quotes it.
// A text of usual size needs no reservation. If the budget is full, the request fails at once, because the text has been read already
// and would occupy memory during a wait. Without an error, the caller must release the reservation.
func (a *API) reserveInHeadersBudget(r *http.Request, n int) (reservation rpc.Reservation, err error) {
	if cost := listener.HeaderCost(n); cost > 0 {
		reservation = rpc.Reservation{Budget: a.memory.headers, Peer: listener.BudgetAddr(remoteAddr(r))}
		err = rpcError(reservation.Cover(cost))
	}
	return reservation, err
}

// awaitWorkMemoryForBody waits until there is memory to process a body that has arrived.
func (r *request) awaitWorkMemoryForBody(b []byte) error {
	if r.row.path == kvPath {
		return r.awaitWorkMemory(valueMemory * len(b))
	}
	listMemory := longListsSize(b)
	// A body beyond unprivilegedBodyBytes needs some write permission. A smaller body with very long lists can take as much memory, so
	// it needs that permission too.
	needsWritePermission := listMemory > jsonMemory*unprivilegedBodyBytes
	body, hasSizeLimit := r.Body.(*limitedBody) // limitBody wraps every body except a snapshot, which is not kept in memory
	if hasSizeLimit && needsWritePermission {
		if err := body.api.requireSomeWrite(r); err != nil {
			return err
		}
	}
	return r.awaitWorkMemory(decodedSize(b) + listMemory)
}

// longListsSize estimates the memory that long lists in a JSON text need in addition to decodedSize. The two bytes "{}" can become a
// struct with dozens of fields, and each invalid element becomes an error. The first objects and elements are free, so the result is 0
// for usual bodies.
func longListsSize(b []byte) int {
	const perObject, perElement = 3000, 600 // bytes
	const freeObjects, freeElements = 64, 1024
	objects, elements, inString := 0, 0, false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '\\':
			i++
		case c == '"':
			inString = !inString
		case c == '{' && !inString:
			objects++
		case c == ',' && !inString:
			elements++
		}
	}
	size := perObject*int64(max(0, objects-freeObjects)) + perElement*int64(max(0, elements-freeElements))
	return int(min(size, maxMemory))
}

// decodedSize estimates how much memory a JSON text needs when it is decoded into maps and lists. A text that consists mostly of
// brackets and commas can need 60 times its size.
func decodedSize(b []byte) int {
	const perByte, perObject, perList, perElement = 3, 400, 64, 128
	return perByte*len(b) + perObject*bytes.Count(b, []byte("{")) + perList*bytes.Count(b, []byte("[")) + perElement*bytes.Count(b, []byte(","))
}

// awaitWorkMemory is like reserveWorkMemory. If there is no room, it waits until other requests release memory, for at most
// waitTimeout.
func (r *request) awaitWorkMemory(n int) error {
	if r.reserveWorkMemory(n) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.memory.waitTimeout)
	defer cancel()
	return rpcError(r.memory.work.Wait(ctx, int64(n)))
}
