package wire

// AsMember is part of the requests with which an agent keeps its own node in the catalog. A member of the roster needs no ACL token for
// them. Consul, and releases of Lictor that do not know the field, judge such a request by its token alone.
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
