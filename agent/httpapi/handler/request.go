package handler

import (
	"cmp"
	"context"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/agent/telemetry/audit"
	"lictor/rpc/wire"
)

// Request is an HTTP request with its token and its parsed query parameters. Env.NewRequest creates it.
type Request struct {
	*http.Request
	Credential
	Params Params
	Head   bool              // the client has sent HEAD, and Method was changed to GET
	Waits  bool              // the request may wait for a change, and the API watches its rights meanwhile
	Pacing *reads.PacingSlot // its place among the blocking queries for the same path, which are paced together; may be nil
	Audit  *audit.Entry      // nil without an audit log, and after Park

	// KeptUntil is set for a request that waits. In report mode, its refusals stay in the report until this context ends.
	KeptUntil context.Context
	// MayPark is set for a request that waits, unless this agent must watch its rights meanwhile.
	MayPark bool
	// Resumed is set if the request is handled for the second time, after it was parked: it has waited for a change in the listener,
	// without a running handler. It is zero for other requests.
	Resumed listener.Resumed

	env    *Env
	route  *Route
	memory requestMemory // the memory that the request has reserved
	// rightsStamp identifies the rights with which this agent first authorized the request: see acl.Caller.Stamp. It is 0 if this
	// agent has not looked at the token.
	rightsStamp uint64
}

// IsRead reports whether a request changes nothing, so that its handler may run twice.
func (r *Request) IsRead() bool { return r.Method == http.MethodGet }

// DC returns the requested datacenter in lower case, or "" for this agent's own.
func (r *Request) DC() string {
	return strings.ToLower(cmp.Or(r.Params.Get("datacenter"), r.Params.Get("dc")))
}

// Name returns the part of the path after the route's path, decoded once. It may have slashes and percent signs.
func (r *Request) Name() string { return strings.TrimPrefix(r.URL.Path, r.route.Path) }

// WaitTime returns how long a blocking query may wait: ?wait, within the limits. Zero and less mean the default.
func (r *Request) WaitTime() (time.Duration, error) {
	wait, err := time.ParseDuration(cmp.Or(r.Params.Get("wait"), "0"))
	if err != nil {
		return 0, Errorf(http.StatusBadRequest, "Invalid wait time")
	}
	return min(cmp.Or(max(wait, 0), r.env.DefaultQueryTime), r.env.MaxQueryTime), nil
}

// BlockingParams returns ?index, or 0 if it was not given, and the WaitTime.
func (r *Request) BlockingParams() (index uint64, wait time.Duration, err error) {
	index, err = strconv.ParseUint(cmp.Or(r.Params.Get("index"), "0"), 10, 64)
	if err != nil {
		return 0, 0, Errorf(http.StatusBadRequest, "Invalid index")
	}
	wait, err = r.WaitTime()
	return index, wait, err
}

// RemoteAddr returns the IP address of the client, or the zero Addr if there is none, as on a unix socket.
func RemoteAddr(r *http.Request) netip.Addr {
	ap, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.Addr{}
	}
	return ap.Addr().Unmap().WithZone("")
}

// Near returns the node that results are sorted by: a node of the requested datacenter,
// or this agent.
func (r *Request) Near() wire.QuerySource {
	switch node := r.Params.Get("near"); node {
	case "":
		return wire.QuerySource{}
	case "_agent":
		return wire.QuerySource{Datacenter: r.env.Servers.Datacenter, Node: r.env.Node}
	default:
		return wire.QuerySource{Datacenter: cmp.Or(r.DC(), r.env.Servers.Datacenter), Node: node}
	}
}

// DatacenterRequest returns a request about a whole datacenter.
func (r *Request) DatacenterRequest() *wire.DCSpecificRequest {
	return &wire.DCSpecificRequest{Datacenter: r.DC(), NodeMetaFilters: r.Params.Pairs("node-meta"), Source: r.Near()}
}

// CanPark is like listener.CanPark. It also returns false if the handler or the API must stay with the request.
func (r *Request) CanPark() (listener.Parkable, bool) {
	// A HEAD request has GET in r.Method, so the second pass would answer with a body.
	if !r.MayPark || r.Head || r.Resumed.DoNotPark {
		return listener.Parkable{}, false
	}
	return listener.CanPark(r.Request, r.Resumed)
}

// Park hands a request over to its hijacked connection, where it waits for a change without a running handler. The handler must return
// without an answer. It runs a second time when the wait ends: see Resumed.
func (r *Request) Park(parked listener.Parkable, change listener.Change) {
	if r.Audit != nil { // the audit entry stays open, and moves to the connection
		r.Audit.Shrink()
		parked.KeepAudit(r.Audit)
		r.Audit = nil
	}
	parked.Wait(r.TokenContext(), change, r.Pacing)
	r.Pacing = nil // the parked request leaves its pacing group itself
}
