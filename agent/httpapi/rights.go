package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// This file checks the ACL token of a request. Each route says who makes that check: the servers, this agent before the handler runs,
// or the handler. access.go has the other check of a route, which looks at the caller's user, machine and certificate.

// AccessControl has the settings of the configuration block acl that the API shows or needs.
type AccessControl struct {
	Enabled        bool
	DefaultPolicy  string // allow or deny: applies if no rule matches
	Report         bool   // acl.mode is report: ACLs record what they would refuse
	AllowWhileDown bool   // acl.down_policy is allow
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
	// it. A slot holds the token for one purpose, such as DNS: see tokens.Slots.For.
	TokenFor(slot tokens.Slot) (secret string, from tokens.Slot)
	// SetToken changes the token in a slot. An empty secret clears the slot.
	SetToken(slot tokens.Slot, secret string) error
}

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
func (a *API) authorize(r *Request) error {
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

// caller returns what the token of a request permits now. The first successful call also saves a digest of these rights in r.rightsStamp,
// so that checkRightsUnchanged can detect a change while the request waits.
func (a *API) caller(r *Request) (*acl.Caller, error) {
	c, err := a.cfg.Backend.Authorize(r.Context(), r.Token())
	if err != nil {
		return nil, RPCError(err)
	}
	if c.Observe != nil { // this is report mode, in which c is not shared with other requests and may be changed
		c.From = r.From
		if r.KeptUntil != nil {
			context.AfterFunc(r.KeptUntil, c.KeepInReport())
		}
	}
	r.rightsStamp = cmp.Or(r.rightsStamp, c.Stamp())
	return c, nil
}

// require returns an error if the token of a request does not have a permission.
func (a *API) require(r *Request, res acl.Resource, name string, level acl.Level) error {
	c, err := a.caller(r)
	if err != nil {
		return err
	}
	return RPCError(c.Require(res, name, level))
}

// defaultPolicy returns the header with this agent's default policy.
func (a *API) defaultPolicy() []string {
	if a.cfg.Backend.AccessControl().DefaultPolicy == "deny" {
		return policyDeny
	}
	return policyAllow
}

// seesNothingHeader is the header that says that the token may read none of the requested objects. It does not reveal whether such
// objects exist.
const seesNothingHeader = "X-Lictor-Sees-Nothing"

// filteredHeader says that objects are missing in the answer, because the token may not read them.
const filteredHeader = "X-Consul-Results-Filtered-By-Acls"

// MarkFiltered sets filteredHeader if someHidden is true, which means that the answer lacks objects that the token may not read. A
// client that may read no object of the resources gets seesNothingHeader instead, because it must not learn whether any exist.
func MarkFiltered(w http.ResponseWriter, someHidden bool, c *acl.Caller, resources ...acl.Resource) {
	if !slices.ContainsFunc(resources, func(res acl.Resource) bool { return c.MaySome(res, "", acl.Read) }) {
		w.Header()[seesNothingHeader] = valueTrue
	} else if someHidden {
		w.Header()[filteredHeader] = valueTrue
	}
}
