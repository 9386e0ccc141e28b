package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"time"

	"lictor/agent/localrpc/peercred"
	"lictor/rpc"
)

// maxMemory is Config.MaxMemory if that is 0. One client address may use half of it; all programs
// on this machine share one address.
const maxMemory = 512 << 20

// How much memory the body of a request needs, in multiples of its size. A body that arrives is
// copied into a larger buffer when one is full. A value is copied into the message for a server.
// JSON is first decoded into maps and lists. jsonMemory is enough for what honest clients send; see
// also decodedSize.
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
	// bodies counts the parts of bodies that have arrived. It is separate from work and
	// counts no byte before it arrives. So clients that announce a body and do not send
	// it delay nobody.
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

// held is the memory that one request uses.
type held struct {
	work, body rpc.Reservation
	patience   time.Duration // how long to wait for other requests to release memory

	lacks   int   // memory that the answer needs and did not get, in bytes
	refused error // why the answer did not get its memory; nil if it did
	waited  bool  // the answer has waited for memory, and may use as much as it needs
}

// account returns the address for which the memory of a client is counted.
func account(client netip.Addr) netip.Addr {
	if client.IsLoopback() {
		return netip.IPv6Loopback() // a local user can use millions of loopback addresses
	}
	return client
}

func (a *API) held(r *http.Request) held {
	peer := account(remoteAddr(r))
	return held{
		work: rpc.Reservation{Budget: a.memory.work, Peer: peer}, body: rpc.Reservation{Budget: a.memory.bodies, Peer: peer},
		patience: a.cfg.StallTimeout,
	}
}

func (h *held) release() {
	h.work.Release()
	h.body.Release()
}

// hold reserves n bytes for the request. It returns an error that names the limit if
// there is no room.
func (r *request) hold(n int) error { return r.cover(&r.held.work, n) }

// cover makes a reservation of the request n bytes large.
func (r *request) cover(work *rpc.Reservation, n int) error {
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

// holdAnswer is hold for an answer of n bytes. If it returns an error, the handler returns
// it without writing anything, and run answers the request.
func (r *request) holdAnswer(n int) error {
	if !r.mustHold(n) {
		return nil
	}
	r.held.lacks, r.held.refused = n, r.hold(n)
	return r.held.refused
}

// mustHold reports whether an answer of n bytes needs a reservation. The limit on connections is enough for small ones.
func (r *request) mustHold(n int) bool { return n >= largeAnswer && !r.held.waited }

// serveLater waits for memory and then calls the handler of a read again. Many callers may
// wait for the same change, and all of them are answered at the same time. The first answer
// is not kept during the wait.
func (a *API) serveLater(w http.ResponseWriter, r *request) error {
	r.held.work.Release()
	if err := r.wait(r.held.lacks); err != nil {
		return err
	}
	r.held.waited = true
	// The change that the caller waited for has happened: answer at once.
	r.q = slices.DeleteFunc(r.q, func(p param) bool { return p.name == "index" || p.name == "hash" })
	return a.authorized(w, r)
}

// fromOperator returns whether an operator of this machine sent the request.
func (r *request) fromOperator() bool {
	c := connOf(r.Request)
	return c != nil && peercred.Identify(c.Conn).Operator
}

// holdHeader reserves memory for the header of a request that waits for a change.
func (r *request) holdHeader() error {
	n := len(r.RequestURI)
	for name, values := range r.Header {
		for _, v := range values {
			n += len(name) + len(v)
		}
	}
	return r.hold(headerMemory * n)
}

// holdBody waits until there is memory to process a body that has arrived.
func (r *request) holdBody(b []byte) error {
	if r.row.path == kvPath {
		return r.wait(valueMemory * len(b))
	}
	return r.wait(decodedSize(b))
}

// decodedSize estimates how much memory a JSON text needs when it is decoded into maps and lists.
// A text that has little else can need 60 times its size.
func decodedSize(b []byte) int {
	const text, object, list, element = 3, 400, 64, 128
	return text*len(b) + object*bytes.Count(b, []byte("{")) + list*bytes.Count(b, []byte("[")) + element*bytes.Count(b, []byte(","))
}

// wait is hold for a request that can wait until others release memory.
func (r *request) wait(n int) error {
	if r.hold(n) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.held.patience)
	defer cancel()
	return rpcError(r.held.work.Wait(ctx, int64(n)))
}

// smallWeight is the largest weight of an answer that is encoded at once. See weight.
const smallWeight = 64

// encoders limits how many large answers are encoded at the same time. Small ones do not wait for them.
type encoders chan struct{}

func newEncoders() encoders { return make(encoders, 2*runtime.GOMAXPROCS(0)) }

func (e encoders) run(weight int, fill func()) {
	if weight <= smallWeight {
		fill()
		return
	}
	e <- struct{}{}
	defer func() { <-e }()
	fill()
}
