package wire

import (
	"reflect"
	"time"
)

// WriteRequest is embedded by every write request. Token is a secret and is
// never logged.
type WriteRequest struct {
	Token string
	// From is the address of the program that sent the request to an agent. The agent sets it only
	// in report mode (acl.mode).
	From string `json:"-" codec:"From,omitempty"`
}

// RequestToken returns the caller's token, or "" if there is none.
func (r *WriteRequest) RequestToken() string { return r.Token }

// SetToken sets the caller's token.
func (r *WriteRequest) SetToken(secret string) { r.Token = secret }

// Caller returns a pointer to From, to be read or set.
func (r *WriteRequest) Caller() *string { return &r.From }

// RequestToken returns the caller's token, or "" if there is none.
func (q *QueryOptions) RequestToken() string { return q.Token }

// SetToken sets the caller's token.
func (q *QueryOptions) SetToken(secret string) { q.Token = secret }

// Caller returns a pointer to From, to be read or set.
func (q *QueryOptions) Caller() *string { return &q.From }

// WithToken is a request that has the caller's token. Every request whose method checks the caller's rights implements it.
type WithToken interface {
	RequestToken() string
	SetToken(secret string)
	Caller() *string
}

// Options returns the options of a read request, to be read or set.
func (q *QueryOptions) Options() *QueryOptions { return q }

// Meta returns the meta part of a read response, to be read or set.
func (m *QueryMeta) Meta() *QueryMeta { return m }

// ReadRequest is a request that only reads. Every request type that embeds QueryOptions
// and names a datacenter implements it.
type ReadRequest interface {
	RequestDatacenter() string
	Options() *QueryOptions
}

// HasConditions reports whether a request selects objects by tags, metadata or mesh settings. Every request type that can do so has
// this method.

func (r *DCSpecificRequest) HasConditions() bool    { return len(r.NodeMetaFilters) > 0 }
func (r *ChecksInStateRequest) HasConditions() bool { return len(r.NodeMetaFilters) > 0 }
func (r *ServiceSpecificRequest) HasConditions() bool {
	return len(r.NodeMetaFilters) > 0 || r.TagFilter || r.Connect
}
func (r *PreparedQueryExecuteRemoteRequest) HasConditions() bool {
	return r.Connect || r.Query.HasConditions()
}
func (q *PreparedQuery) HasConditions() bool {
	return len(q.Service.Tags)+len(q.Service.NodeMeta)+len(q.Service.ServiceMeta) > 0 || q.Service.Connect
}

// Consistency returns the name of the consistency that a read asks for.
func (o *QueryOptions) Consistency() string {
	switch {
	case o.RequireConsistent:
		return "consistent"
	case o.AllowStale:
		return "stale"
	}
	return "leader"
}

// StartWait sets WaitEnd for a blocking query that has none yet.
func (o *QueryOptions) StartWait(wait time.Duration) {
	if o.WaitEnd.IsZero() && wait > 0 {
		o.WaitEnd = time.Now().Add(wait)
	}
}

// RemainingWait returns what is left of the wait of a blocking query. After WaitEnd that is a nanosecond, because a wait of 0
// means the default.
func (o *QueryOptions) RemainingWait() time.Duration {
	if o.WaitEnd.IsZero() {
		return o.MaxQueryTime
	}
	return max(time.Until(o.WaitEnd), time.Nanosecond)
}

// CopyRead returns a shallow copy of a request, whose options may be changed.
func CopyRead(req ReadRequest) ReadRequest {
	c := reflect.New(reflect.TypeOf(req).Elem())
	c.Elem().Set(reflect.ValueOf(req).Elem())
	return c.Interface().(ReadRequest)
}

// RolledBack reports whether a restore has undone the change that a caller has seen at seenIndex. Such a caller must not wait,
// because its data is already outdated. currentIndex is the index of the current answer. restoredAt is the highest index that the
// state had before the last restore (QueryMeta.RestoredAt).
func RolledBack(seenIndex, currentIndex, restoredAt uint64) bool {
	return currentIndex < seenIndex && seenIndex <= restoredAt
}

// AsMember is part of the requests with which an agent keeps its own node in the catalog. A member of the roster needs no ACL token for
// them. Consul judges such a request by its token alone.
type AsMember struct {
	// MemberKey is the ID of the sender's identity key, or "". A server removes it unless the sender has proved that key in the TLS
	// handshake, or is a server that forwards the request.
	MemberKey string `json:"-" codec:",omitempty"`
}

// Member returns a pointer to MemberKey.
func (m *AsMember) Member() *string { return &m.MemberKey }

// WithMember is a request about one node, which a member may send about its own.
type WithMember interface {
	Member() *string
	RequestNode() string
}

func (r *RegisterRequest) RequestNode() string         { return r.Node }
func (r *CheckResultRequest) RequestNode() string      { return r.Node }
func (r *DeregisterRequest) RequestNode() string       { return r.Node }
func (r *CoordinateUpdateRequest) RequestNode() string { return r.Node }
func (r *NodeSpecificRequest) RequestNode() string     { return r.Node }

// Consul can import nodes and services from another cluster, which it calls a peer. Lictor has no peers, but client agents of
// Consul pass on the name of one if their user gives it. Such a request must neither show nor change the objects of this cluster.

// ErrNoPeering refuses a change of the objects of a peer, and a request for a sameness group.
const ErrNoPeering Error = "there is no cluster peering: remove PeerName and SamenessGroup from the request"

// ForPeer reports whether a request asks for the objects of a peer. Every read request with a PeerName has this method.

func (r *DCSpecificRequest) ForPeer() bool      { return r.PeerName != "" }
func (r *NodeSpecificRequest) ForPeer() bool    { return r.PeerName != "" }
func (r *ServiceSpecificRequest) ForPeer() bool { return r.PeerName != "" }
func (r *ChecksInStateRequest) ForPeer() bool   { return r.PeerName != "" }
func (r *ServiceDumpRequest) ForPeer() bool     { return r.PeerName != "" }
