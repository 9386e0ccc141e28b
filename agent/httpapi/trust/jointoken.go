package trust

import (
	"errors"
	"net/http"
	"time"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes for join tokens. A join token is a secret with which a new machine gets its certificate from the cluster's
// CA. It is not an ACL token.

// JoinToken describes a join token without its secret.
type JoinToken struct {
	ID      string
	State   string // open, used, expired or revoked
	Server  bool   // for servers; otherwise for client agents
	Node    string // the only node that may use it; "" means any
	Uses    int    // how many agents may use it
	Created time.Time
	Expires time.Time
	UsedBy  []JoinTokenUse
}

// JoinTokenUse is an agent that has joined with a token.
type JoinTokenUse struct {
	Node string
	Addr string // where the agent called from
	Time time.Time
}

// The values of JoinToken.State. Agents can join only with an open token.
const (
	TokenOpen    = "open"
	TokenUsed    = "used"
	TokenExpired = "expired"
	TokenRevoked = "revoked"
)

// JoinTokenCreate makes a join token. Only this answer contains the token's secret, which cannot be read again later.
func (a *API) JoinTokenCreate(w http.ResponseWriter, r *handler.Request) error {
	var body struct {
		Server bool
		Node   string
		TTL    time.Duration // a text such as "1h", or nanoseconds; 0: the default of the servers
		Uses   int           // 0: one use
	}
	if err := r.DecodeOptional(w, &body); err != nil {
		return err
	}
	if body.Uses < 0 {
		return handler.Errorf(http.StatusBadRequest, "Uses must not be negative")
	}
	req := &wire.CreateJoinTokenRequest{
		Datacenter: r.DC(), Server: body.Server, Node: body.Node, TTL: body.TTL, Uses: body.Uses, WriteRequest: r.WithToken(),
	}
	var reply wire.CreateJoinTokenReply
	if err := a.Servers.Call(r, wire.MethodAuthorityCreateToken, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, &reply)
}

// JoinTokens lists the join tokens.
func (a *API) JoinTokens(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.DCSpecificRequest{Datacenter: r.DC()}
	reply, err := a.Servers.Read[wire.IndexedJoinTokens](w, r, handler.PlainRead, wire.MethodAuthorityListTokens, req)
	if err != nil {
		return err
	}
	now := time.Now()
	return r.WriteJSON(w, handler.Convert(reply.Tokens, func(t *wire.JoinToken) JoinToken {
		return JoinToken{
			ID: t.ID, State: tokenState(t, now), Server: t.Server, Node: t.Node, Uses: t.Uses, Created: t.Created, Expires: t.Expires,
			UsedBy: handler.Convert(t.UsedBy, func(use wire.JoinTokenUse) JoinTokenUse { return JoinTokenUse{use.Node, use.Addr, use.Time} }),
		}
	}))
}

// JoinTokenRevoke revokes the join token in the path.
func (a *API) JoinTokenRevoke(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	req := &wire.RevokeJoinTokenRequest{Datacenter: r.DC(), ID: id, WriteRequest: r.WithToken()}
	err := a.Servers.Call(r, wire.MethodAuthorityRevokeToken, req, nil)
	if errors.Is(err, wire.ErrNoJoinToken) {
		return handler.Errorf(http.StatusNotFound, "There is no join token %.64q", id)
	}
	return handler.WriteEmpty(w, err)
}

// tokenState returns the value for JoinToken.State.
func tokenState(t *wire.JoinToken, now time.Time) string {
	switch {
	case t.Revoked:
		return TokenRevoked
	case len(t.UsedBy) >= t.Uses:
		return TokenUsed
	case !now.Before(t.Expires):
		return TokenExpired
	}
	return TokenOpen
}
