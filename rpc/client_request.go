package rpc

import (
	"cmp"
	"time"

	"lictor/rpc/wire"
)

// This file says what follows from the method and the arguments of a call.

// clientRequest is what all attempts of one call have in common.
type clientRequest struct {
	method      string
	args, reply any
	id          *WriteID // nil unless the call is a write with an ID
	callTraits
}

// callTraits say what may happen to a call whose connection fails.
type callTraits struct {
	// repeatable means that the call may be sent again although it may have run.
	repeatable bool
	// canFailOver means that the caller can go on with another server. If the connection is silent and another one works, such a call
	// is interrupted with errSilentServer, provided that it is unsent or repeatable.
	canFailOver bool
	// testsConn means that the call only tests the connection. The router does not search another server for it.
	testsConn bool
}

// newRequest begins a call. Only it and withWriteID decide whether the call is repeatable. The retry policy, the pool and the failover
// read the result.
func newRequest(method string, args, reply any) clientRequest {
	req := clientRequest{method: method, args: args, reply: reply}
	req.repeatable = wire.Methods[method].Repeatable
	return req
}

// newPing begins a call of Status.Ping.
func newPing(canFailOver bool) clientRequest {
	req := newRequest(wire.MethodStatusPing, struct{}{}, nil)
	req.canFailOver = canFailOver
	return req
}

// argsFor returns the arguments of an attempt that is about to be sent to t. It does not change req.args, which belong to the caller.
func (req clientRequest) argsFor(t Target) any {
	return withDatacenter(req.method, withRemainingWait(req.args), t.Datacenter)
}

// withRemainingWait returns args, or a copy whose MaxQueryTime is the remaining wait time if args is a blocking query in progress.
func withRemainingWait(args any) any {
	req, ok := args.(wire.ReadRequest)
	if !ok || req.Options().WaitEnd.IsZero() {
		return args
	}
	req = wire.CopyRead(req)
	req.Options().MaxQueryTime = req.Options().RemainingWait()
	return req
}

// wantsLeader reports whether the leader of dc must answer a request: a write, or a read
// that may not be stale. For another datacenter, any server will do, because it forwards
// the request.
func wantsLeader(dc, method string, args any) bool {
	if !wire.Methods[method].Leader || isForwarded(dc, args) {
		return false
	}
	r, ok := args.(wire.ReadRequest)
	return !ok || !r.Options().AllowStale || r.Options().RequireConsistent
}

// isForwarded reports whether a server of dc forwards a request to another datacenter.
func isForwarded(dc string, args any) bool {
	r, ok := args.(interface{ RequestDatacenter() string })
	return ok && r.RequestDatacenter() != "" && r.RequestDatacenter() != dc
}

// isBlocking reports whether a request is a query that waits for changes.
func isBlocking(args any) bool {
	r, ok := args.(wire.ReadRequest)
	return ok && r.Options().MinQueryIndex > 0
}

const (
	// minOverdue is the shortest time after which a server counts as hanging.
	minOverdue = 100 * time.Millisecond
	// longestQuery is how long a blocking query may wait if it sets no time.
	longestQuery = 10 * time.Minute
)

// overdue reports whether a server of dc should have answered a request within the elapsed time. It allows for the time
// that a blocking query may wait. It returns false if the server only forwards the request.
func overdue(dc string, args any, elapsed time.Duration) bool {
	if elapsed < minOverdue || isForwarded(dc, args) {
		return false
	}
	return elapsed > longestWait(args)
}

// longestWait returns for how long a server may hold a request on purpose. That is 0 unless it is a blocking query.
func longestWait(args any) time.Duration {
	if !isBlocking(args) {
		return 0
	}
	wait := cmp.Or(args.(wire.ReadRequest).Options().MaxQueryTime, longestQuery)
	return wait + wait/16 // servers add up to a sixteenth
}
