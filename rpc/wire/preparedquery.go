package wire

// TemplateNamePrefix is the only template type: the query answers for every name that
// begins with the query's own name.
const TemplateNamePrefix = "name_prefix_match"

// HiddenToken replaces a secret that the caller may not see, or that is not stored.
const HiddenToken = "<hidden>"

// JoinTokenPrefix begins each join token.
const JoinTokenPrefix = "lictor-join-"

// PreparedQuery is a stored query for instances of a service. Clients run it by its ID or
// its name.
type PreparedQuery struct {
	ID      string
	Name    string
	Session string // the query is deleted with this session; "" for none
	Token   string // a secret on the wire; see HiddenToken
	// TokenAccessor is the accessor ID of the token whose rights the query runs with. The servers derive it from Token, and
	// then do not store the secret. Without TokenAccessor, the query runs with Token, or with the rights of the caller if
	// Token is "" or HiddenToken.
	TokenAccessor string `json:"-" codec:"TokenAccessor,omitempty"`
	Template      QueryTemplate
	Service       ServiceQuery
	DNS           QueryDNS
	RaftIndex
}

// QueryTemplate makes one query answer for many names. Type is "" for an ordinary query.
type QueryTemplate struct {
	Type            string
	Regexp          string // its groups are available as ${match(N)}
	RemoveEmptyTags bool
}

// ServiceQuery says which instances to return, and in which order.
type ServiceQuery struct {
	Service        string
	SamenessGroup  string
	Failover       QueryFailover
	OnlyPassing    bool     // leave out instances with a warning
	IgnoreCheckIDs []string // checks whose status is ignored
	Near           string   // sort by distance from this node; "_agent" and "_ip" stand for the caller's
	Tags           []string // the instance has the tag, or with "!tag" does not have it
	NodeMeta       map[string]string
	ServiceMeta    map[string]string
	Connect        bool
	Peer           string
}

// QueryFailover names the datacenters to ask if this one has no instance: the NearestN
// nearest ones and then Datacenters, or Targets instead of both.
type QueryFailover struct {
	NearestN    int
	Datacenters []string
	Targets     []QueryFailoverTarget
}

// QueryFailoverTarget names a datacenter. Cluster peers are not supported.
type QueryFailoverTarget struct {
	PeerName   string `json:"Peer" codec:"PeerName"`
	Datacenter string
}

// QueryDNS holds the settings for answers over DNS.
type QueryDNS struct {
	TTL string // a duration; "" for the service's own TTL
}

// Operations on prepared queries, PreparedQueryRequest.Op.
const (
	QueryCreate = "create"
	QueryUpdate = "update"
	QueryDelete = "delete"
)

// PreparedQueryRequest is the request of PreparedQuery.Apply. The reply is the query's
// ID. To delete a query, only Query.ID is needed.
type PreparedQueryRequest struct {
	Datacenter string
	Op         string
	Query      PreparedQuery
	// KeepToken makes the servers store the secret that Query.Token has. Only the leader sets it: for a token that it does not
	// know, or while the cluster may roll back to Consul.
	KeepToken bool `json:"-" codec:"-"`
	WriteRequest
}

// StoredSecret returns the secret of the token with which the query runs. It returns "" if the query does not contain that secret.
func (q *PreparedQuery) StoredSecret() string {
	if q.TokenAccessor != "" || q.Token == HiddenToken {
		return ""
	}
	return q.Token
}

// WithoutSecret returns the query with HiddenToken instead of a secret.
func (q *PreparedQuery) WithoutSecret() *PreparedQuery {
	if q.StoredSecret() == "" {
		return q
	}
	public := *q
	public.Token = HiddenToken
	return &public
}

// PreparedQuerySpecificRequest is the request of PreparedQuery.Get.
type PreparedQuerySpecificRequest struct {
	Datacenter string
	QueryID    string
	QueryOptions
}

// IndexedPreparedQueries is the reply of PreparedQuery.Get and PreparedQuery.List.
type IndexedPreparedQueries struct {
	Queries []*PreparedQuery
	QueryMeta
}

// PreparedQueryExecuteRequest is the request of PreparedQuery.Execute and
// PreparedQuery.Explain. The instances are sorted by distance from Source. Agent is the
// agent that received the client's request.
type PreparedQueryExecuteRequest struct {
	Datacenter    string
	QueryIDOrName string
	Limit         int
	Connect       bool
	Source        QuerySource
	Agent         QuerySource
	QueryOptions
}

// PreparedQueryExecuteRemoteRequest is the request of PreparedQuery.ExecuteRemote. A
// server sends it to another datacenter, which runs the query on its own instances.
type PreparedQueryExecuteRemoteRequest struct {
	Datacenter string
	Query      PreparedQuery
	Limit      int
	Connect    bool
	QueryOptions
}

// PreparedQueryExecuteResponse is the reply of Execute and ExecuteRemote. Datacenter is
// where the instances are. Failovers is the number of other datacenters that were asked.
type PreparedQueryExecuteResponse struct {
	Service    string
	Nodes      []CheckServiceNode
	DNS        QueryDNS
	Datacenter string
	PeerName   string
	Failovers  int
	QueryMeta
}

// PreparedQueryExplainResponse is the reply of PreparedQuery.Explain.
type PreparedQueryExplainResponse struct {
	Query PreparedQuery
	QueryMeta
}
