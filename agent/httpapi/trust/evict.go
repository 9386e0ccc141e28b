package trust

import (
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// Eviction is the answer of PUT /v1/operator/evict/NODE.
type Eviction struct {
	Known      bool     // the cluster knows a machine with this name
	Server     bool     // it was a server, so the cluster has a new CA, too
	ByHand     bool     // the cluster accepts hand-made certificates; if the machine has one without a node name, that one stays valid
	NeedOldCA  []string // live agents that still accept the old CA, each with the reason
	Rejoin     []string // agents that were down while the CA changed, and need a join token
	GossipKey  *KeyRotation
	Removed    bool // the machine was removed from the member list and the catalog
	Tokens     int  // the number of deleted ACL tokens of this node
	TokensLeft int  // the number of its tokens that the operator must delete
	KnowsAll   bool // the machine was a server, and may know the secrets of tokens that are still valid
	Datacenter string

	OtherNames []string // further names of the machine, which are revoked too
	JoinTokens []string // the IDs of revoked join tokens that could have admitted further agents
	ComeBack   []string // members that were down while the CA changed, and get a certificate by themselves
	Admitted   []string // members that were admitted during the eviction
	WaysIn     []string // credentials that the machine may have, and that only an operator can make useless

	OldTokenCount int      // the number of valid ACL tokens that an evicted server has known
	OldTokens     []string // the accessor IDs of the first hundred, the management tokens first
	ServiceTokens []string // valid ACL tokens that may write the services of an evicted client, and may have been on the machine
}

// Evict shuts the machine in the path out of the cluster. With "Force" in the body, it does not wait for agents that do not answer.
func (a *API) Evict(w http.ResponseWriter, r *handler.Request) error {
	var body struct{ Force bool }
	if err := r.DecodeOptional(w, &body); err != nil {
		return err
	}
	req := &wire.EvictRequest{Datacenter: r.DC(), Node: r.Name(), Force: body.Force, WriteRequest: r.WithToken()}
	var reply wire.EvictReply
	if err := a.Servers.Call(r, wire.MethodSecureEvict, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, Eviction{
		Known: reply.Known, Server: reply.Server, ByHand: reply.ByHand, NeedOldCA: handler.OrEmpty(reply.OldCAs), Rejoin: handler.OrEmpty(reply.Rejoin),
		GossipKey: newKeyRotation(reply.Keys), Removed: reply.Removed, Tokens: reply.Tokens, TokensLeft: reply.TokensLeft,
		KnowsAll: reply.KnowsAll, Datacenter: a.Servers.Datacenter,
		OtherNames: handler.OrEmpty(reply.OtherNames), JoinTokens: handler.OrEmpty(reply.JoinTokens), ComeBack: handler.OrEmpty(reply.ComeBack),
		Admitted: handler.OrEmpty(reply.Admitted), WaysIn: handler.OrEmpty(reply.WaysIn),
		OldTokenCount: reply.OldTokenCount, OldTokens: handler.OrEmpty(reply.OldTokens), ServiceTokens: handler.OrEmpty(reply.ServiceTokens),
	})
}
