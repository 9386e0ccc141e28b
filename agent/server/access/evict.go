package access

import (
	"context"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// EndTokens deletes the tokens that have the identity of a node, and returns how many there were. The
// agent of a machine that is shut out has such a token. A secondary datacenter can delete only its local
// ones; left is how many others there are.
func (e *Control) EndTokens(ctx context.Context, node string) (ended, left int, err error) {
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
			left++
		}
	}
	if len(req.TokenIDs) == 0 {
		return 0, left, nil
	}
	return len(req.TokenIDs), left, e.apply(ctx, fsm.ACLTokenDelete, &req)
}

func isForNode(t *wire.ACLToken, node, dc string) bool {
	for _, i := range t.NodeIdentities {
		if wire.SameName(i.NodeName, node) && (i.Datacenter == "" || wire.SameName(i.Datacenter, dc)) {
			return true
		}
	}
	for _, p := range t.TemplatedPolicies {
		if p.TemplateName == "builtin/node" && p.TemplateVariables != nil && wire.SameName(p.TemplateVariables.Name, node) {
			return true
		}
	}
	return false
}
