// Package wire holds the definitions that both ends of the server RPC port share: the methods (see Methods), and the types of
// their requests and responses. On the wire, each of these types is a msgpack map with the Go field names as keys. The fields
// of embedded structs are part of the same map, and a duration is an integer number of nanoseconds.
//
// A released field keeps its name and its type: peers of other versions decode these maps by name, and skip the fields that
// they do not know. Consul cannot skip a map whose keys are not strings, so no field has one.
//
// A takeover replaces the servers of a Consul cluster by Lictor's. Until it is finished, the cluster may roll back to Consul.
package wire

import (
	"slices"
	"time"
)

// QueryOptions is embedded by every read request. Token is a secret and is never logged.
//
// Empty options are not sent, because decoding a field costs the same whatever its value. Replies send theirs: Consul may decode
// several replies into one variable.
type QueryOptions struct {
	Token                    string        `codec:",omitempty"`
	MinQueryIndex            uint64        `codec:",omitempty"`
	MaxQueryTime             time.Duration `codec:",omitempty"`
	AllowStale               bool          `codec:",omitempty"`
	RequireConsistent        bool          `codec:",omitempty"`
	UseCache                 bool          `codec:",omitempty"`
	MaxStaleDuration         time.Duration `codec:",omitempty"`
	MaxAge                   time.Duration `codec:",omitempty"`
	MustRevalidate           bool          `codec:",omitempty"`
	StaleIfError             time.Duration `codec:",omitempty"`
	Filter                   string        `codec:",omitempty"`
	AllowNotModifiedResponse bool          `codec:",omitempty"`
	// From is the address of the program that sent the request to an agent (see WriteRequest.From).
	From string `json:"-" codec:"From,omitempty"`
	// KnownRights is the hash of ACL rights (QueryMeta.Rights) from the answer that the caller already has, or 0. For a blocking
	// query, that is the answer with MinQueryIndex, and the query returns at once if the caller's rights have changed since. For
	// a prepared query, it is the answer in the caller's cache. Only agents of Lictor know this field.
	KnownRights uint64 `json:"-" codec:",omitempty"`
	// HeadStart is how long one server may take to answer before other servers are asked
	// too. If it is 0, only one is asked. It is not sent.
	HeadStart time.Duration `codec:"-"`
	// WaitEnd is when the wait of a blocking query ends, or zero before it has begun. It is not sent: each attempt sends the time
	// until then as MaxQueryTime.
	WaitEnd time.Time `json:"-" codec:"-"`
	// LeaveAfter is how long a blocking query stays at a server that is cut off from the leader. The server then returns ErrCutOff.
	// With 0 the query stays. Only agents of Lictor know this field.
	LeaveAfter time.Duration `json:"-" codec:",omitempty"`
	// Linger is how long a blocking query goes on waiting after a change, within its wait time. The answer then has all changes up to that
	// moment. Only agents of Lictor know this field.
	Linger time.Duration `json:"-" codec:",omitempty"`
	// WantJSON permits a server to send the response of the HTTP API (QueryMeta.JSON) in place of the objects of the reply. The caller
	// must accept both. Only agents of Lictor know this field.
	WantJSON bool `json:"-" codec:",omitempty"`
}

// QueryMeta is embedded by every read response.
type QueryMeta struct {
	Index                 uint64
	LastContact           time.Duration
	KnownLeader           bool
	ConsistencyLevel      string
	NotModified           bool
	Backend               int
	ResultsFilteredByACLs bool
	// SeesNothing is true if the caller's token may read none of the requested data, whether or not that data exists. Only
	// agents of Lictor know this field.
	SeesNothing bool `json:"-" codec:",omitempty"`
	// Rights is a hash of the caller's rights with which the answer was made (see acl.Caller.StampIn). An answer with another hash may
	// differ, even if it has the same index. It is 0 if it is not known: only agents of Lictor know this field.
	Rights uint64 `json:"-" codec:",omitempty"`
	// RightsChanged is true if a blocking query has ended because the caller's rights have changed. Only agents of Lictor know this field.
	RightsChanged bool `json:"-" codec:",omitempty"`
	// ServerBehind is true if the server that was called is behind the leader, so that the next call should go to another one.
	// Only agents of Lictor know this field.
	ServerBehind bool `json:"-" codec:",omitempty"`
	// RestoredAt is the highest index that the server's state had just before a snapshot last replaced it (see RolledBack). It is
	// 0 if that has not happened since the server started. Only agents of Lictor know this field.
	RestoredAt uint64 `json:"-" codec:",omitempty"`
	// Lingered is how long the server has held this answer back: see QueryOptions.Linger.
	Lingered time.Duration `json:"-" codec:",omitempty"`
	// JSON, if not nil, replaces all fields of the reply except its QueryMeta: see QueryOptions.WantJSON.
	JSON *JSON `json:"-" codec:",omitempty"`
}

// RightsDiffer reports whether two values of QueryMeta.Rights are both known, and differ.
func RightsDiffer(a, b uint64) bool { return a != 0 && b != 0 && a != b }

// QuerySource says where a request comes from. Answers are sorted by distance from there.
type QuerySource struct {
	Datacenter    string
	Segment       string `codec:",omitempty"`
	Node          string `codec:",omitempty"`
	NodePartition string `codec:",omitempty"`
	DisableNode   bool   `codec:",omitempty"`
	Ip            string `codec:",omitempty"`
}

// NearNode returns the node from which distances are measured, or "" if the answer is not sorted.
func (s QuerySource) NearNode() string {
	if s.DisableNode {
		return ""
	}
	return s.Node
}

// Empty is a request or response without fields. On the wire it is an empty map.
type Empty struct{}

// DCSpecificRequest names the datacenter that must answer. An empty Datacenter means that
// of the server that receives the request.
type DCSpecificRequest struct {
	Datacenter      string
	NodeMetaFilters map[string]string
	Source          QuerySource
	PeerName        string
	QueryOptions
}

// NodeSpecificRequest asks one server about one node.
type NodeSpecificRequest struct {
	Datacenter         string
	Node               string
	PeerName           string
	MergeCentralConfig bool
	// NodeOnly asks Catalog.NodeServices to leave out the services. Servers of Consul ignore it.
	NodeOnly bool `json:",omitempty" codec:",omitempty"`
	// WithLocks asks Session.NodeSessions for IndexedSessions.Locks. Servers of Consul and of 1505795a ignore it.
	WithLocks bool `json:",omitempty" codec:",omitempty"`
	AsMember
	QueryOptions
}

// Keyring operations, the values of KeyringRequest.Operation.
const (
	KeyringList    = "list"
	KeyringInstall = "install"
	KeyringUse     = "use"
	KeyringRemove  = "remove"
)

// KeyringRequest is the request of Internal.KeyringOperation. Key is base64 and a secret.
//
// Forwarded marks a request that a server of another datacenter has passed on. It changes
// the LAN pool only, and is not passed on again.
//
// Proof shows that the caller holds a gossip key that the server holds too. It is made by
// gossip.Pool.Prove for the text that Claim returns. A change of the keyring needs it,
// unless the caller is a server of the same datacenter or shows an operator's
// certificate. Consul's agents do not send a proof.
type KeyringRequest struct {
	Operation   string
	Key         string
	Datacenter  string
	Forwarded   bool
	RelayFactor uint8
	LocalOnly   bool
	Proof       []byte
	QueryOptions
}

// Claim returns the text that Proof is made for.
func (r *KeyringRequest) Claim() string { return "keyring\x00" + r.Operation + "\x00" + r.Key }

// KeyringResponse is the answer of one gossip pool. Keys and PrimaryKeys count the
// members that hold each key. Messages has the errors that members reported, by member
// name. A key is in base64, or is replaced by its fingerprint if the caller may not see
// it.
type KeyringResponse struct {
	WAN         bool
	Datacenter  string
	Segment     string
	Partition   string
	Messages    map[string]string
	Keys        map[string]int
	PrimaryKeys map[string]int
	NumNodes    int
	Error       string
	// Away has the agents that the operation has not reached, because they are down. Only Lictor sends it.
	Away []AwayAgent `codec:",omitempty" json:",omitempty"`
}

// KeyringResponses is the reply of Internal.KeyringOperation. The WAN pool comes first,
// then the LAN pool of this datacenter, and then those of other datacenters.
type KeyringResponses struct {
	Responses []*KeyringResponse
	QueryMeta
}

// RenameKeys applies newName to each gossip key in Keys and PrimaryKeys, to turn keys into fingerprints or fingerprints into keys.
func (r *KeyringResponses) RenameKeys(newName func(string) string) {
	rename := func(counts map[string]int) map[string]int {
		if counts == nil {
			return nil
		}
		out := make(map[string]int, len(counts))
		for key, n := range counts {
			out[newName(key)] = n
		}
		return out
	}
	for _, p := range r.Responses {
		if p != nil {
			p.Keys, p.PrimaryKeys = rename(p.Keys), rename(p.PrimaryKeys)
		}
	}
}

// DropNil removes nil pointers, which a peer may have sent.
func (r *KeyringResponses) DropNil() {
	r.Responses = slices.DeleteFunc(r.Responses, func(p *KeyringResponse) bool { return p == nil })
}

// MonitorRequest is the request of Agent.Monitor. After its response the server sends
// LogFrame objects until either side closes the stream.
type MonitorRequest struct {
	Datacenter string
	LogLevel   string
	LogJSON    bool
	QueryOptions
}

// LogFrame is a log line without its newline. An empty one only tests the connection.
type LogFrame struct {
	Log string
}

// Values of NodeStatus.Place, which says whether the server stays in the cluster or is leaving it.
const (
	PlaceStays  = "stays"
	PlaceLeaves = "leaves"
)

// NodeStatus is the reply of Internal.AgentInfo. It describes the server that answers.
type NodeStatus struct {
	Node         string
	Datacenter   string
	ID           string
	Address      string
	Build        string
	Server       bool
	Place        string // PlaceStays or PlaceLeaves; "" if it is unknown
	GossipLAN    string // the step of encryption that LAN gossip has reached: plain, ready, sending or strict
	GossipWAN    string // the same for WAN gossip
	RPC          string // the same for RPC
	Certificate  string // role in the agent's own certificate, or ""
	CertNotAfter time.Time
	// Access is nil if the agent is not a server, or does not send this field.
	Access *ServerAccess `codec:",omitempty" json:",omitempty"`
	// Gossip is nil if the agent is not a server, or does not send this field.
	Gossip *ServerGossip `codec:",omitempty" json:",omitempty"`
}

// ServerGossip has what another server needs to join the LAN pool through this one.
type ServerGossip struct {
	Port      uint16
	Cluster   string // see ClusterIdentity
	Withdrawn bool   // the server has left the pool on purpose
}

// ServerAccess has the settings of access control that guard a server's data. Each setting is one letter, as in the server's gossip
// tags.
type ServerAccess struct {
	Has     string // the settings that are on
	Lowered string // the settings that the operator has turned off; other servers may still have them on
}
