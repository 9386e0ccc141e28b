package route

import (
	"time"

	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file says what the method and the arguments of a call mean for the choice of a server.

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

// minOverdue is the shortest time after which a server counts as hanging.
const minOverdue = 100 * time.Millisecond

// overdue reports whether a server of dc should have answered a request within the elapsed time. It allows for the time
// that a blocking query may wait. It returns false if the server only forwards the request.
func overdue(dc string, req client.Request, elapsed time.Duration) bool {
	if elapsed < minOverdue || isForwarded(dc, req.Args) {
		return false
	}
	return elapsed > req.LongestWait()
}

// waitsForServers reports whether a call is retried although no server of dc accepts a connection. The servers of the local
// datacenter may be restarting, so calls wait for them, except reads that any server can answer at once. No call waits for
// another datacenter: a prepared query, for example, can fail over to the next datacenter.
func (r *Router) waitsForServers(dc string, req client.Request) bool {
	if dc != r.local {
		return false
	}
	isForWrite := !wire.Methods[req.Method].Repeatable || req.Method == wire.MethodStatusWriteMark
	return wantsLeader(dc, req.Method, req.Args) || req.IsBlocking() || isForWrite
}
