package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

// Eviction is the answer of PUT /v1/operator/evict/NODE.
type Eviction struct {
	Known      bool // the cluster knows a machine with this name
	Server     bool // it was a server, so the cluster has a new CA, too
	ByHand     bool // certificates that were made by hand are accepted; one without a node name is still valid
	NeedOldCA  []string
	Rejoin     []string // agents that were off, and need a join token
	GossipKey  *KeyRotation
	Removed    bool // from the member list and the catalog
	Tokens     int  // access control tokens for this node, which are deleted
	TokensLeft int  // the same, but only the primary datacenter can delete them
	KnowsAll   bool // the machine knows the secrets of all other tokens
	Datacenter string
}

// evict shuts out the machine in the path. With "Force" in the body, it does not wait for agents that do not answer.
func (a *API) evict(w http.ResponseWriter, r *request) error {
	var body struct{ Force bool }
	if err := decodeOptional(w, r, &body); err != nil {
		return err
	}
	req := &wire.EvictRequest{Datacenter: r.dc(), Node: r.name(), Force: body.Force, WriteRequest: r.withToken()}
	var reply wire.EvictReply
	if err := a.callServers(r, wire.MethodSecureEvict, req, &reply); err != nil {
		return err
	}
	return a.writeJSON(w, r, Eviction{
		Known: reply.Known, Server: reply.Server, ByHand: reply.ByHand, NeedOldCA: orEmpty(reply.OldCAs), Rejoin: orEmpty(reply.Rejoin),
		GossipKey: newKeyRotation(reply.Keys), Removed: reply.Removed, Tokens: reply.Tokens, TokensLeft: reply.TokensLeft, KnowsAll: reply.KnowsAll, Datacenter: a.cfg.Data.Datacenter,
	})
}
