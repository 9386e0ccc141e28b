package handler

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
)

// This file tells a handler what the token of its request permits, for the routes that this agent decides itself.

// AccessControl has the settings of the configuration block acl that the API shows or needs.
type AccessControl struct {
	Enabled        bool
	DefaultPolicy  string // allow or deny: applies if no rule matches
	Report         bool   // acl.mode is report: ACLs record what they would refuse
	AllowWhileDown bool   // acl.down_policy is allow
}

// AllowsDespiteOutage reports whether no server has resolved the caller's token, and acl.down_policy permits everything meanwhile.
// With any other down policy, such a token may have expired, and gets no cached answers.
func (ac AccessControl) AllowsDespiteOutage(c *acl.Caller) bool {
	return c.Unknown && ac.AllowWhileDown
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
}

// Caller returns what the token of a request permits now. The first successful call also saves a digest of these rights in r.rightsStamp,
// so that checkRightsUnchanged can detect a change while the request waits.
func (r *Request) Caller() (*acl.Caller, error) {
	c, err := r.env.Tokens.Authorize(r.Context(), r.Token())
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

// Require returns an error if the token of a request does not have a permission.
func (r *Request) Require(res acl.Resource, name string, level acl.Level) error {
	c, err := r.Caller()
	if err != nil {
		return err
	}
	return RPCError(c.Require(res, name, level))
}

// ErrNewRights cancels the context of a request whose rights have changed. The request is then authorized again.
var ErrNewRights = errors.New("the request's permissions have changed")

// checkRightsUnchanged returns ErrNewRights if a request has waited, and its answer may have been made with rights that the token
// has lost since. It must be called before such an answer is written.
func (r *Request) checkRightsUnchanged() error {
	switch {
	case !r.Waits:
		return nil
	case errors.Is(context.Cause(r.Context()), ErrNewRights):
		return ErrNewRights
	case r.rightsStamp == 0: // this agent has not looked at the token: only the servers have decided
		return nil
	}
	// The agent also answers waiting requests when it stops, and their contexts have ended by then.
	c, err := r.env.Tokens.Authorize(context.WithoutCancel(r.Context()), r.Token())
	if err != nil || c.Stamp() != r.rightsStamp {
		return ErrNewRights
	}
	return nil
}

// StartOver prepares a request whose wait has ended early to be answered at once, with its current rights. The request then bypasses the
// cache, which may learn of the new rights a moment later.
func (r *Request) StartOver(w http.ResponseWriter) {
	if r.SentToken() == "" {
		current := r.env.DefaultCredential()
		r.Secret, r.Slot = current.Secret, current.Slot
	}
	// Remove the headers that the first attempt may have set.
	for _, name := range []string{seesNothingHeader, filteredHeader, "X-Cache", "Age"} {
		w.Header().Del(name)
	}
	r.Params = r.Params.Without("index", "hash", "cached")
	r.Resumed.AnswerNow = true // what has arrived while the request was parked may be for the old rights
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
