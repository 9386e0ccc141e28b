package httpapi

import (
	"context"
	"net/http"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// AccessControl has the settings in acl that the API shows or needs.
type AccessControl struct {
	Enabled       bool
	DefaultPolicy string // allow or deny: what counts for a token without a rule
	Report        bool   // acl.mode is report: nothing is refused
}

// Tokens is the part of the agent that knows tokens. Its methods are called for each request,
// from any goroutine.
type Tokens interface {
	AccessControl() AccessControl
	// Authorize returns what the holder of a token may do, for requests that this agent
	// answers itself. An empty secret means the anonymous token. Without access control, it
	// returns acl.Unrestricted(). The error may be wire.ErrACLNotFound.
	Authorize(ctx context.Context, secret string) (*acl.Caller, error)
	// TokenFor returns the token that this agent uses for a purpose, and the slot that has
	// it. See tokens.Slots.For.
	TokenFor(slot tokens.Slot) (secret string, from tokens.Slot)
	// SetToken changes the token in a slot. An empty secret clears the slot.
	SetToken(slot tokens.Slot, secret string) error
}

// right says who decides whether the token of a request permits it. It is a column of the
// table of routes. The column access is a second condition: both must permit the request.
type right struct {
	by decider
	// resource is for agentDecides. A GET request needs the level read, all others need write.
	// If the resource has names, the name is that of this agent's node.
	resource acl.Resource
}

type decider uint8

const (
	_ decider = iota // zero: a row that does not set it is a bug, and nobody may use it
	// everybodyMay means that no right is needed.
	everybodyMay
	// serversDecide means that the request to the servers has the token.
	serversDecide
	// agentDecides means that this agent decides before the handler runs.
	agentDecides
	// handlerDecides means that the right depends on names that only the handler knows, or
	// that the handler leaves out what the caller may not read.
	handlerDecides
)

var (
	free           = right{by: everybodyMay}
	byServers      = right{by: serversDecide}
	byHandler      = right{by: handlerDecides}
	agentRights    = right{agentDecides, acl.Agent}
	nodeRights     = right{agentDecides, acl.Node}
	operatorRights = right{agentDecides, acl.Operator}
	managerRights  = right{agentDecides, acl.ACL}
)

// authorize returns an error if the token of a request does not permit the route.
func (a *API) authorize(r *request) error {
	switch r.row.right.by {
	case everybodyMay, serversDecide, handlerDecides:
		return nil
	case agentDecides:
		level := acl.Write
		if r.Method == http.MethodGet {
			level = acl.Read
		}
		name := ""
		if r.row.right.resource.Named() {
			name = a.cfg.Data.Node
		}
		return a.require(r, r.row.right.resource, name, level)
	}
	return statusError{http.StatusForbidden, string(wire.ErrPermissionDenied)}
}

// streamCheck is how often the right to an answer without an end is checked.
const streamCheck = 10 * time.Second

// endWithRights calls end when the token of a request does not permit the route any more. It
// returns then, or when the context of the request ends.
func (a *API) endWithRights(end func(), r *request) {
	tick := time.NewTicker(streamCheck)
	defer tick.Stop()
	for {
		select {
		case <-r.Context().Done():
			return
		case <-tick.C:
		}
		if wire.RefusedByACLs(a.authorize(r)) {
			end()
			return
		}
	}
}

// caller returns what the token of a request permits now. A handler that has waited for a
// change must ask again: the token may have lost rights.
func (a *API) caller(r *request) (*acl.Caller, error) {
	c, err := a.cfg.Backend.Authorize(r.Context(), r.token())
	if err != nil {
		return nil, rpcError(err)
	}
	if c.Observe != nil { // in report mode, each call of Authorize returns a new Caller
		c.From = r.from
	}
	return c, nil
}

// require returns an error if the token of a request does not have a permission.
func (a *API) require(r *request, res acl.Resource, name string, level acl.Level) error {
	c, err := a.caller(r)
	if err != nil {
		return err
	}
	return rpcError(c.Require(res, name, level))
}

// defaultPolicy returns the header with this agent's default policy.
func (a *API) defaultPolicy() []string {
	if a.cfg.Backend.AccessControl().DefaultPolicy == "deny" {
		return policyDeny
	}
	return policyAllow
}

// seesNothing is the header that says that the token permits to read nothing of what the client asks for. It does not
// depend on whether that exists.
const seesNothing = "X-Lictor-Sees-Nothing"

// filtered tells the client whether objects are missing in the answer, because its token does not permit to read them.
// A client that may read no object of these resources must not learn whether there are any.
func filtered(w http.ResponseWriter, missing bool, c *acl.Caller, all ...acl.Resource) {
	if !slices.ContainsFunc(all, func(res acl.Resource) bool { return c.MaySome(res, "", acl.Read) }) {
		w.Header()[seesNothing] = valueTrue
	} else if missing {
		w.Header()["X-Consul-Results-Filtered-By-Acls"] = valueTrue
	}
}
