package httpapi

import (
	"net/http"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file checks the ACL token of a request. Each route says who makes that check: the servers, this agent before the handler runs,
// or the handler. callers.go has the other check of a route, which looks at the caller's user, machine and certificate.

// right says who decides whether the token of a request permits a route. It is a column of the table of routes. The column access
// is a second condition: both must permit the request.
type right struct {
	by decider
	// resource is for agentDecides. A GET request needs the level read, all others need write.
	// If the rules for the resource take a name, this agent's node name is used.
	resource acl.Resource
}

type decider uint8

const (
	_ decider = iota // a route with this zero value is a bug, and nobody may use that route
	// everybodyMay means that no right is needed.
	everybodyMay
	// serversDecide means that the agent passes the token on to the servers, which check it.
	serversDecide
	// agentDecides means that this agent decides before the handler runs.
	agentDecides
	// handlerDecides means that the right depends on names that only the handler knows, or
	// that the handler leaves out what the caller may not read.
	handlerDecides
)

var (
	noRightNeeded  = right{by: everybodyMay}
	byServers      = right{by: serversDecide}
	byHandler      = right{by: handlerDecides}
	agentRights    = right{agentDecides, acl.Agent}
	nodeRights     = right{agentDecides, acl.Node}
	operatorRights = right{agentDecides, acl.Operator}
	aclRights      = right{agentDecides, acl.ACL}
)

// authorize returns an error if the token of a request does not permit the route.
func (a *API) authorize(r *handler.Request, row *compiledRoute) error {
	switch row.right.by {
	case everybodyMay, serversDecide, handlerDecides:
		return nil
	case agentDecides:
		level := acl.Write
		if r.Method == http.MethodGet {
			level = acl.Read
		}
		name := ""
		if row.right.resource.Named() {
			name = a.cfg.Data.Node
		}
		return r.Require(row.right.resource, name, level)
	}
	return handler.Errorf(http.StatusForbidden, "%s", wire.ErrPermissionDenied)
}

// defaultPolicy returns the header with this agent's default policy.
func (a *API) defaultPolicy() []string {
	if a.cfg.Backend.AccessControl().DefaultPolicy == "deny" {
		return policyDeny
	}
	return policyAllow
}
