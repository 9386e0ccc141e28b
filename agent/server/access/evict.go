package access

import (
	"context"
	"slices"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// DeleteNodeTokens deletes the tokens that have the identity of a node, such as the agent token of an evicted machine. It returns the
// number of deleted tokens. A secondary datacenter can delete only its local tokens; remaining is the number of global tokens
// that it could not delete.
func (e *Control) DeleteNodeTokens(ctx context.Context, node string) (deleted, remaining int, err error) {
	if !e.Enabled() {
		return 0, 0, nil
	}
	var req state.ACLTokenDeleteRequest
	_, tokens := e.cfg.State().ACLTokens(nil, &wire.ACLListRequest{})
	for _, t := range tokens {
		switch {
		case !isForNode(t, node, e.cfg.Datacenter):
		case t.Local || !e.Secondary():
			req.TokenIDs = append(req.TokenIDs, t.AccessorID)
		default:
			remaining++
		}
	}
	if len(req.TokenIDs) == 0 {
		return 0, remaining, nil
	}
	return len(req.TokenIDs), remaining, e.apply(ctx, fsm.ACLTokenDelete, &req)
}

// isForNode reports whether a token has the node identity of a node in the datacenter dc, or the templated policy builtin/node
// with the name of that node. The policy counts only if it applies in dc.
func isForNode(t *wire.ACLToken, node, dc string) bool {
	for _, i := range t.NodeIdentities {
		inDatacenter := i.Datacenter == "" || wire.SameName(i.Datacenter, dc)
		if wire.SameName(i.NodeName, node) && inDatacenter {
			return true
		}
	}
	for _, p := range t.TemplatedPolicies {
		inDatacenter := len(p.Datacenters) == 0 || slices.ContainsFunc(p.Datacenters, func(name string) bool { return wire.SameName(name, dc) })
		if p.TemplateName == "builtin/node" && p.TemplateVariables != nil && wire.SameName(p.TemplateVariables.Name, node) && inDatacenter {
			return true
		}
	}
	return false
}
