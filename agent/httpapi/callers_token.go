package httpapi

import (
	"net/http"
	"strings"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
)

// With access control, a token can replace the user, the machine or the certificate that a route requires. The caller must send
// the token itself. The anonymous token and this agent's default token are not accepted, because every user of the machine has their
// rights.

// permissionForRoute returns the permission that a token needs for a route that is not open to anyone. The servers may require more.
func (a *API) permissionForRoute(r *http.Request, row *compiledRoute) acl.Permission {
	p := acl.Permission{Resource: acl.Operator, Level: acl.Write}
	if r.Method == http.MethodGet {
		p.Level = acl.Read
	}
	switch {
	case row.path == leafPath:
		return acl.Permission{Resource: acl.Service, Name: strings.TrimPrefix(r.URL.Path, leafPath), Level: acl.Write}
	case row.path == snapshotPath:
		p.Resource = acl.ACL
	case strings.HasPrefix(row.path, keyringPath):
		p.Resource = acl.Keyring
	case row.right.by == agentDecides:
		p.Resource = row.right.resource
	}
	if p.Resource.Named() {
		p.Name = a.cfg.Data.Node
	}
	return p
}

// acceptToken gives a second chance to a caller that refuseCaller has refused; refusal is that error. It returns nil if the request has
// a token with the right for the route. The agent checks the right itself, because the servers may be in report mode, in which they
// only record what they would refuse.
func (a *API) acceptToken(r *http.Request, row *compiledRoute, sent handler.Credential, refusal error) error {
	if !a.cfg.Backend.AccessControl().Enabled {
		return refusal
	}
	if row.path == importPath && crossesNetworkInPlaintext(r) { // the cluster must not use a CA key that an eavesdropper may have read
		return refusal
	}
	right := a.permissionForRoute(r, row)
	clientSentToken := sent.Secret != "" && !sent.IsAgentToken()
	if !clientSentToken {
		return handler.Errorf(http.StatusForbidden, "%s. Or send a token with %s", refusal, right)
	}
	c, err := a.cfg.Backend.Authorize(r.Context(), sent.Secret)
	if err != nil {
		return handler.RPCError(err)
	}
	inReportMode := c.Observe != nil
	if inReportMode && row.access == authority {
		// The servers require more rights for these routes, but would not enforce them in report mode. So require acl:write here.
		right = acl.Permission{Resource: acl.ACL, Level: acl.Write}
	}
	return a.env.NewRequest(r, &row.forHandler, nil, sent).ExplainRefusal(handler.RPCError(c.RequireWithKnownToken(right)))
}
