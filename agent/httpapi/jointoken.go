package httpapi

import (
	"net/http"
	"time"

	"lictor/rpc/wire"
)

const joinTokenPath = "/v1/authority/join-token/"

// NewJoinToken is the answer of PUT /v1/authority/join-token. No other answer has the
// token itself.
type NewJoinToken struct {
	ID      string
	Token   string // a secret
	Expires time.Time
}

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

// joinTokenCreate makes a join token.
func (a *API) joinTokenCreate(w http.ResponseWriter, r *request) error {
	if !a.isServer() {
		return errOnlyServers
	}
	req := &wire.CreateJoinTokenRequest{Datacenter: r.dc(), WriteRequest: r.withToken()}
	if r.ContentLength != 0 {
		var body struct {
			Server bool
			Node   string
			TTL    time.Duration
			Uses   int
		}
		if err := decodeBody(w, r, &body); err != nil {
			return err
		}
		req.Server, req.Node, req.TTL, req.Uses = body.Server, body.Node, body.TTL, body.Uses
	}
	if req.Uses < 0 {
		return failure(http.StatusBadRequest, "Uses must not be negative")
	}
	var reply wire.CreateJoinTokenReply
	if err := a.write(r, wire.MethodAuthorityCreateToken, req, &reply); err != nil {
		return onlyServers(err)
	}
	a.writeJSON(w, r, NewJoinToken{reply.ID, reply.Token, reply.Expires})
	return nil
}

// joinTokens lists the join tokens.
func (a *API) joinTokens(w http.ResponseWriter, r *request) error {
	if !a.isServer() {
		return errOnlyServers
	}
	reply, err := ask[wire.IndexedJoinTokens](a, w, r, plain, wire.MethodAuthorityListTokens, &wire.DCSpecificRequest{Datacenter: r.dc()})
	if err != nil {
		return onlyServers(err)
	}
	list, now := make([]JoinToken, 0, len(reply.Tokens)), time.Now()
	for _, t := range reply.Tokens {
		row := JoinToken{
			ID: t.ID, State: tokenState(t, now), Server: t.Server, Node: t.Node, Uses: t.Uses, Created: t.Created, Expires: t.Expires, UsedBy: []JoinTokenUse{},
		}
		for _, use := range t.UsedBy {
			row.UsedBy = append(row.UsedBy, JoinTokenUse{use.Node, use.Addr, use.Time})
		}
		list = append(list, row)
	}
	a.writeJSON(w, r, list)
	return nil
}

// joinTokenRevoke makes the join token in the path useless.
func (a *API) joinTokenRevoke(w http.ResponseWriter, r *request) error {
	id, err := r.name(joinTokenPath, "Missing the ID of the join token")
	if err != nil {
		return err
	}
	if !a.isServer() {
		return errOnlyServers
	}
	err = a.write(r, wire.MethodAuthorityRevokeToken, &wire.RevokeJoinTokenRequest{Datacenter: r.dc(), ID: id, WriteRequest: r.withToken()}, nil)
	if err != nil && wire.Error(err.Error()).Is(wire.ErrNoJoinToken) {
		return failure(http.StatusNotFound, "There is no join token %.64q", id)
	}
	return empty(w, onlyServers(err))
}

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

var errOnlyServers = failure(http.StatusForbidden, "%s: only the servers of a datacenter manage its join tokens. Ask one of them, on its own machine or over HTTPS", wire.ErrPermissionDenied)

// isServer reports whether this agent is a server. Only servers may use join tokens, because
// a token for a server would give a client agent the rights of one. A client agent does not
// even ask them: they would log the refusal, and warn about the agent.
func (a *API) isServer() bool { return a.cfg.Backend.Self().Config.Server }

// onlyServers explains a refusal by the servers of another datacenter.
func onlyServers(err error) error {
	if refusesAgent(err) {
		return errOnlyServers
	}
	return err
}
