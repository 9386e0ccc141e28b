package wire

import "strings"

// Access is a set of classes of callers. If verify_incoming is off, callers have no
// certificate. A caller is then treated as an agent if its address is that of an agent in
// gossip.
type Access uint8

// Classes of callers.
const (
	// AllowNobody permits unidentified callers: they have no verified certificate, or one that names no role.
	AllowNobody       Access = 1 << iota
	AllowClient              // client agents of this datacenter
	AllowCLI                 // holders of an operator's certificate
	AllowServer              // servers of this datacenter
	AllowRemoteServer        // servers of other datacenters
	// AllowJoining means every caller that connects with the first byte for joining agents. Such a connection belongs to no
	// other class, whatever certificate the caller has.
	AllowJoining
	// AllowUnasked means callers that need not prove their role under the current settings. For example, verify_incoming is off
	// and gossip accepts plaintext, so any host could become a member (see rpcserver.Peer.Unasked). Such a caller normally gets the
	// role of the gossip member at its address. This class also admits an agent whose address gossip does not know, because the
	// agent calls through NAT or from a second address.
	AllowUnasked
)

// Common sets of classes.
const (
	// AllowAll permits every peer that completes the handshake. With verify_incoming,
	// these are the peers with a certificate that our CA signed.
	AllowAll = AllowNobody | AllowClient | AllowCLI | AllowServer | AllowRemoteServer
	// AllowAgents permits identified agents of this datacenter.
	AllowAgents = AllowClient | AllowServer
	// AllowServers permits servers of this and of other datacenters.
	AllowServers = AllowServer | AllowRemoteServer

	// dataAccess is for methods that read or write the state, such as the catalog and the
	// key-value store. Client agents call them for themselves and for the users of their
	// HTTP API. Servers, also of other datacenters, call them to forward requests.
	dataAccess = AllowAgents | AllowRemoteServer | AllowUnasked
	// operatorAccess is for identified agents and the holders of an operator's certificate.
	operatorAccess = AllowAgents | AllowRemoteServer | AllowCLI
)

var accessNames = []struct {
	class Access
	name  string
}{
	{AllowNobody, "nobody"},
	{AllowClient, "client"},
	{AllowCLI, "cli"},
	{AllowServer, "server"},
	{AllowRemoteServer, "remote server"},
	{AllowJoining, "joining agent"},
	{AllowUnasked, "anybody if nothing is verified"},
}

// String lists the classes in the set, for logs and errors.
func (a Access) String() string {
	var names []string
	for _, n := range accessNames {
		if a&n.class != 0 {
			names = append(names, n.name)
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}
