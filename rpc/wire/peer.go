package wire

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
