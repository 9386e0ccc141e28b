package wire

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
