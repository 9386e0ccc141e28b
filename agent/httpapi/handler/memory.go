package handler

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/rpc"
)

// This file keeps clients from exhausting the memory of the agent. A request reserves memory in the agent's budget (Env.Memory) to
// receive its body, to decode it, and to send a large answer. If there is no room, the request waits its turn. Blocking queries
// and large headers are refused at once, because the memory that they would wait for may be held for minutes. A body over HTTP/2 cannot
// wait either: see awaitBufferMemory.

// valueMemory is how much memory a KV value needs besides its body, in multiples of its size: it is copied into the message for a server.
const valueMemory = 3

// headerMemory is how much memory the header of a waiting request needs, in multiples of
// its size: as text, as parameters, and in the message for a server.
const headerMemory = 4

// requestMemory is the memory that one request has reserved.
type requestMemory struct {
	body, work, answer, lasting rpc.Reservation
	waitTimeout                 time.Duration // how long to wait for other requests to release memory

	answerSize int   // the bytes that the handler last tried to reserve for its answer
	answerErr  error // why that reservation failed; nil if it succeeded, or if none was needed
	waited     bool  // AwaitMemoryForAnswer has reserved memory for the answer, and the read runs again
}

func (e *Env) newRequestMemory(kind BodyKind) requestMemory {
	bodyUse := rpc.ForBody
	if kind == FormBody {
		bodyUse = rpc.ForForm
	}
	return requestMemory{
		body: e.reservation(bodyUse), work: e.reservation(rpc.ForWork), answer: e.reservation(rpc.ForAnswer),
		lasting: e.reservation(rpc.ForLasting), waitTimeout: e.StallTimeout,
	}
}

func (e *Env) reservation(use rpc.Use) rpc.Reservation {
	return rpc.Reservation{Budget: e.Memory, Use: use}
}

// Release releases the memory that the request has reserved.
func (r *Request) Release() {
	m := &r.memory
	m.body.Release()
	m.work.Release()
	m.answer.Release()
	m.lasting.Release()
}

// awaitMemory grows one of the request's reservations to n bytes. If there is no room, it waits for at most waitTimeout.
func (r *Request) awaitMemory(reservation *rpc.Reservation, n int) error {
	if reservation.Cover(int64(n)) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.memory.waitTimeout)
	defer cancel()
	return RPCError(reservation.Wait(ctx, int64(n)))
}

// awaitBufferMemory is awaitMemory for the buffer of a body that is still arriving. After a wait, the client gets a new deadline for
// the rest of the body.
//
// The bodies on an HTTP/2 connection share one flow-control window. Bodies that waited would fill it, and the body whose turn it is could
// never arrive. So such a body exceeds the budget while there is memory to spare, and is refused at once otherwise.
func (r *Request) awaitBufferMemory(w http.ResponseWriter, n int) error {
	body := &r.memory.body
	switch {
	case body.Cover(int64(n)) == nil:
		return nil
	case r.ProtoMajor > 1 && body.Budget.HasMemoryToSpare():
		return nil
	case r.ProtoMajor > 1:
		noWait, cancel := context.WithCancel(r.Context())
		cancel()
		return RPCError(body.Wait(noWait, int64(n))) // the overdraft may be free
	}
	conn := http.NewResponseController(w)
	conn.SetReadDeadline(time.Time{})
	defer func() { conn.SetReadDeadline(time.Now().Add(r.memory.waitTimeout)) }()
	return r.awaitMemory(body, n)
}

// ReserveForAnswer reserves memory for an answer of n bytes. If it returns an error, the handler must write nothing, and drop the answer.
// After AwaitMemoryForAnswer, the read runs again. The API does that for a GET request.
func (r *Request) ReserveForAnswer(n int) error {
	if !r.needsReservation(n) {
		return nil
	}
	return r.coverAnswer(&r.memory.answer, n)
}

// coverAnswer is ReserveForAnswer for any reservation.
func (r *Request) coverAnswer(reservation *rpc.Reservation, n int) error {
	r.memory.answerSize = reservation.Budget.ResponseShare(n)
	r.memory.answerErr = RPCError(reservation.Cover(int64(r.memory.answerSize)))
	return r.memory.answerErr
}

// AnswerMemoryError returns an error if the handler has written nothing because there was no memory for its answer.
func (r *Request) AnswerMemoryError() error { return r.memory.answerErr }

// needsReservation reports whether an answer of n bytes must reserve memory. For small answers, the limit on connections is enough.
func (r *Request) needsReservation(n int) bool { return n >= reads.LargeAnswer && !r.memory.waited }

// AwaitMemoryForAnswer waits for the memory that ReserveForAnswer has not found. Memory gets short when many callers wait for the same
// change, and are all answered at the same time.
func (r *Request) AwaitMemoryForAnswer() error {
	r.memory.answerErr, r.memory.waited = nil, true
	r.memory.work.Release() // the body of a transaction is decoded by now, and writes must not wait for slow readers
	return r.awaitMemory(&r.memory.answer, r.memory.answerSize)
}

// ReserveForWait reserves the memory that a request occupies while it waits for a change: the copies of its header. ReserveForHeader
// has counted a large header already.
func (r *Request) ReserveForWait() error {
	size := headerSize(r.Request)
	return RPCError(r.memory.lasting.Cover(int64(headerMemory*size) - listener.HeaderCost(size)))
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

// ReserveForHeader reserves memory to parse a large header, and for an answer that quotes it. If there is no room, the request fails
// at once, because the header has been read and would occupy memory during a wait. The caller must release the reservation.
func (e *Env) ReserveForHeader(r *http.Request) (rpc.Reservation, error) {
	reservation := e.reservation(rpc.ForLasting)
	err := reservation.Cover(listener.HeaderCost(headerSize(r)))
	return reservation, RPCError(err)
}

// unprivilegedListMemory is the memory for long lists that a body may need without write permission.
const unprivilegedListMemory = 8 << 20

// awaitWorkMemoryForBody waits until there is memory to process a body that has arrived.
func (r *Request) awaitWorkMemoryForBody(b []byte) error {
	switch r.route.Body {
	case ValueBody:
		return r.awaitMemory(&r.memory.work, valueMemory*len(b))
	case FormBody: // a form is parsed like a header, and the API counts the page's own requests
		return r.awaitMemory(&r.memory.body, cap(b)+int(listener.HeaderCost(len(b))))
	}
	listMemory := longListsSize(b)
	// A body beyond unprivilegedBodyBytes needs some write permission. A smaller body with very long lists can take as much memory, so
	// it needs that permission too.
	needsWritePermission := listMemory > unprivilegedListMemory
	_, hasSizeLimit := r.Body.(*limitedBody) // LimitBody wraps every body except a snapshot, which is not kept in memory
	if hasSizeLimit && needsWritePermission {
		if err := r.requireSomeWrite(); err != nil {
			return err
		}
	}
	return r.awaitMemory(&r.memory.work, decodedSize(b)+listMemory)
}

// longListsSize estimates the memory that long lists in a JSON text need in addition to decodedSize. The two bytes "{}" can become a
// struct with dozens of fields, and each invalid element becomes an error. The first objects and elements are free, so the result is 0
// for usual bodies.
func longListsSize(b []byte) int {
	const perObject, perElement = 3000, 600 // bytes
	const largestEstimate = 512 << 20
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
	return int(min(size, largestEstimate))
}

// decodedSize estimates how much memory a JSON text needs when it is decoded into maps and lists. A text that consists mostly of
// brackets and commas can need 60 times its size.
func decodedSize(b []byte) int {
	const perByte, perObject, perList, perElement = 3, 400, 64, 128
	return perByte*len(b) + perObject*bytes.Count(b, []byte("{")) + perList*bytes.Count(b, []byte("[")) + perElement*bytes.Count(b, []byte(","))
}
