package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

const evictPath = "/v1/operator/evict/"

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
	node, err := r.name(evictPath, "Missing the name of the node")
	if err != nil {
		return err
	}
	if !a.isServer() {
		return errEvictOnServers
	}
	req, reply := &wire.EvictRequest{Datacenter: r.dc(), Node: node, WriteRequest: r.withToken()}, wire.EvictReply{}
	if r.ContentLength != 0 {
		var body struct{ Force bool }
		if err := decodeBody(w, r, &body); err != nil {
			return err
		}
		req.Force = body.Force
	}
	if err := a.write(r, wire.MethodSecureEvict, req, &reply); err != nil {
		if refusesAgent(err) {
			return errEvictOnServers
		}
		return err
	}
	list := func(l []string) []string { return append([]string{}, l...) }
	a.writeJSON(w, r, Eviction{
		Known: reply.Known, Server: reply.Server, ByHand: reply.ByHand, NeedOldCA: list(reply.OldCAs), Rejoin: list(reply.Rejoin),
		GossipKey: newKeyRotation(reply.Keys), Removed: reply.Removed, Tokens: reply.Tokens, TokensLeft: reply.TokensLeft, KnowsAll: reply.KnowsAll, Datacenter: a.cfg.Data.Datacenter,
	})
	return nil
}

var errEvictOnServers = failure(http.StatusForbidden, "%s: only the servers of a datacenter shut out a machine. Ask one of them, on its own machine or over HTTPS", wire.ErrPermissionDenied)
