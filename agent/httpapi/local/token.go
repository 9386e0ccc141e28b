package local

import (
	"net/http"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/handler"
)

// SetToken replaces a token that this agent uses itself.
func (a *API) SetToken(w http.ResponseWriter, r *handler.Request) error {
	name := r.Name()
	slot := tokens.ParseSlot(name)
	if slot == "" {
		return handler.Errorf(http.StatusNotFound, "Token %.100q is unknown", name)
	}
	// The table of routes already requires agent:write, but in report mode (acl.mode) a missing right is only recorded. Anybody could
	// then set the token agent_recovery, and keep its rights after report mode has ended. So the right is checked again with c.Rules,
	// which ignores report mode.
	c, err := r.Caller()
	if err != nil {
		return err
	}
	if node := a.Node; !c.Rules().Allow(acl.Agent, node, acl.Write) {
		return handler.RPCError(c.Deny(acl.Agent, node, acl.Write))
	}
	var body struct{ Token string }
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	return handler.WriteEmpty(w, handler.RPCError(a.Agent.SetToken(slot, body.Token)))
}
