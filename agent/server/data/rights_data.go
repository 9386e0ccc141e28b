package data

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file says what a token must permit for the methods about keys, sessions and prepared queries. rights_catalog.go explains
// the names may..., sees... and hide... of the functions.

func mayChangeKey(a *call.Asker, req *wire.KVSRequest) error {
	return mayWriteKey(a, req.Op, req.DirEnt.Key)
}

func mayWriteKey(a *call.Asker, op wire.KVOp, key string) error {
	if op == wire.KVDeleteTree {
		return a.RequireAll(acl.Key, key, acl.Write)
	}
	return a.Require(acl.Key, key, acl.Write)
}

func mayReadKey(a *call.Asker, req *wire.KeyRequest) error {
	return a.Require(acl.Key, req.Key, acl.Read)
}

func mayListEntries(a *call.Asker, req *wire.KeyRequest) error { return mayList(a, req.Key) }

// mayList requires key:list for a prefix, but only if acl.enable_key_list_policy is on.
func mayList(a *call.Asker, prefix string) error {
	if !a.ListKeys {
		return nil
	}
	return a.Require(acl.Key, prefix, acl.List)
}

func seesEntries(a *call.Asker, req *wire.KeyRequest) bool {
	return a.MaySome(acl.Key, req.Key, acl.Read)
}

func hideEntries(a *call.Asker, r *wire.IndexedDirEntries) (hidSome bool) {
	r.Entries, hidSome = call.Keep(a, r.Entries, func(a *call.Asker, e *wire.DirEntry) bool { return a.May(acl.Key, e.Key, acl.Read) })
	return hidSome
}

// readableKeys is the state.KeyFilter for the keys that a caller may read.
type readableKeys struct {
	asker   *call.Asker
	hidSome *bool
}

func (r readableKeys) Keeps(key string) bool {
	mayRead := r.asker.May(acl.Key, key, acl.Read)
	*r.hidSome = *r.hidSome || !mayRead
	return mayRead
}

// TreatsAlike returns false in report mode, which records the decision about each key.
func (r readableKeys) TreatsAlike(prefix string) bool {
	a := r.asker
	return a.Observe == nil && (a.MayAll(acl.Key, prefix, acl.Read) || !a.MaySome(acl.Key, prefix, acl.Read))
}

func mayChangeSession(a *call.Asker, req *wire.SessionRequest) error {
	if req.Op == wire.SessionDestroy {
		return mayWriteSession(a, req.Session.ID)
	}
	return a.Require(acl.Session, req.Session.Node, acl.Write)
}

func mayRenewSession(a *call.Asker, req *wire.SessionSpecificRequest) error {
	return mayWriteSession(a, sessionID(req))
}

// mayWriteSession requires session:write for the node of a session. If there is no such session, the caller must be
// able to write some session.
func mayWriteSession(a *call.Asker, id string) error {
	_, s := a.State.SessionGet(nil, id)
	if s == nil && a.MayNonexistent(acl.Session, "", acl.Write) {
		return nil
	}
	if s != nil && a.May(acl.Session, s.Node, acl.Write) {
		return nil
	}
	return a.DenyWith(fmt.Sprintf("'session:write' on the node of the session %q", id))
}

func seesSessionsOf(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Session, req.Node, acl.Read)
}

func hideSessions(a *call.Asker, r *wire.IndexedSessions) (hidSome bool) {
	r.Sessions, hidSome = call.Keep(a, r.Sessions, func(a *call.Asker, s *wire.Session) bool { return a.May(acl.Session, s.Node, acl.Read) })
	if r.Locks == nil {
		return hidSome
	}
	visible := make(map[string][]string, len(r.Sessions)) // without the hidden sessions
	for _, s := range r.Sessions {
		keys, hidKeys := call.Keep(a, r.Locks[s.ID], mayDiscoverKey)
		visible[s.ID], hidSome = keys, hidSome || hidKeys
	}
	r.Locks = visible
	return hidSome
}

// mayDiscoverKey reports whether the caller may learn the name of a key that it has not asked for.
func mayDiscoverKey(a *call.Asker, key string) bool {
	return a.May(acl.Key, key, acl.Read) && mayList(a, key) == nil
}

// isNamedQuery reports whether a prepared query is protected by the ACL rules for its name. A template always is, even with an
// empty name. An unnamed query is protected only by its secret ID: any caller who knows the ID may read and run the
// query.
func isNamedQuery(q *wire.PreparedQuery) bool { return q.Name != "" || q.Template.Type != "" }

// mayChangeQuery requires query:write for the new name of a query, and for its current name. An unnamed query requires
// the right for its session instead.
func mayChangeQuery(a *call.Asker, req *wire.PreparedQueryRequest) error {
	if req.Op != wire.QueryCreate {
		_, stored := a.State.PreparedQuery(nil, req.Query.ID)
		if !mayWriteQuery(a, stored) {
			return a.DenyWith(
				fmt.Sprintf("'query:write' or, if it has no name, 'session:write' for the prepared query with the ID %q", req.Query.ID))
		}
		if req.Op == wire.QueryDelete {
			return nil
		}
	}
	if isNamedQuery(&req.Query) {
		return a.Require(acl.Query, req.Query.Name, acl.Write)
	}
	return mayWriteSession(a, req.Query.Session)
}

// mayWriteQuery reports whether the caller may change the stored query q. If q is nil, the caller must be able to write
// some query.
func mayWriteQuery(a *call.Asker, q *wire.PreparedQuery) bool {
	switch {
	case q == nil:
		return a.MayNonexistent(acl.Query, "", acl.Write) || a.MaySome(acl.Session, "", acl.Write)
	case isNamedQuery(q):
		return a.May(acl.Query, q.Name, acl.Write)
	}
	return mayWriteSession(a, q.Session) == nil
}

func mayReadQuery(a *call.Asker, req *wire.PreparedQuerySpecificRequest) error {
	_, q := a.State.PreparedQuery(nil, req.QueryID)
	return maySeeQuery(a, q, req.QueryID)
}

// hasACLWrite reports whether the caller's rules permit acl:write. Such a caller could give itself any right, so no query and no
// secret is hidden from it. In report mode (acl.mode), a.May records each decision; hasACLWrite records nothing.
func hasACLWrite(a *call.Asker) bool { return a.Rules().Allow(acl.ACL, "", acl.Write) }

// maySeeQuery requires query:read for the name of a query, or acl:write. A missing or unnamed query needs no right. askedAs is
// the name or ID by which the caller has asked for the query.
func maySeeQuery(a *call.Asker, q *wire.PreparedQuery, askedAs string) error {
	if q == nil || !isNamedQuery(q) || hasACLWrite(a) || a.May(acl.Query, q.Name, acl.Read) {
		return nil
	}
	return denyQuery(a, askedAs)
}

// denyQuery returns the error for a prepared query that the caller may not read. The error quotes only askedAs, because
// the query may be a template with another name.
func denyQuery(a *call.Asker, askedAs string) error {
	return a.DenyWith(fmt.Sprintf("'query:read' for the prepared query behind %q", askedAs))
}

// showQueryTokens adds the token secrets to the queries if the caller has acl:write. It hides nothing, and always returns false.
func showQueryTokens(a *call.Asker, r *wire.IndexedPreparedQueries) bool {
	someHaveToken := slices.ContainsFunc(r.Queries, func(q *wire.PreparedQuery) bool { return q.Token != "" })
	if !someHaveToken || !hasACLWrite(a) {
		return false
	}
	queries := slices.Clone(r.Queries)
	for i, q := range queries {
		if secret := querySecret(a, q.ID); secret != "" {
			withSecret := *q
			withSecret.Token = secret
			queries[i] = &withSecret
		}
	}
	r.Queries = queries
	return false
}

// querySecret returns the secret of a query's own token, or "" if there is none.
func querySecret(a *call.Asker, id string) string {
	_, q := a.State.PreparedQuery(nil, id)
	if q == nil {
		return ""
	}
	if _, t := a.State.ACLToken(nil, q.TokenAccessor); t != nil && q.TokenAccessor != "" {
		return t.SecretID
	}
	return q.StoredSecret()
}

// setQueryToken decides how the token of a query is stored. Usually it sets the token's accessor ID, and the secret is left out
// of the log entry. In two cases, it sets req.KeepToken, which stores the secret instead:
//
//   - This server does not know the token. The token may be created later, or exist only in the primary datacenter.
//   - The cluster may roll back to Consul, whose servers know only queries with a secret.
func (e *API) setQueryToken(ctx context.Context, req *wire.PreparedQueryRequest) error {
	q := &req.Query
	q.TokenAccessor, req.KeepToken = "", false // the caller must not choose these
	switch {
	case q.Token == "" || !e.cfg.Access.Enabled():
		return nil
	case q.Token == wire.HiddenToken:
		return e.reuseStoredToken(ctx, req)
	}
	s := e.cfg.State()
	if _, t := s.ACLTokenBySecret(nil, q.Token); t != nil && !s.MayRollBack() {
		q.TokenAccessor = t.AccessorID
	} else {
		req.KeepToken = true
	}
	return nil
}

// reuseStoredToken copies the token of the stored query into an update. It is for a caller who may not see the secret, has read
// wire.HiddenToken in its place, and sends that back. Unless the caller has acl:write, such an update must not change what the query
// returns.
func (e *API) reuseStoredToken(ctx context.Context, req *wire.PreparedQueryRequest) error {
	a, err := e.calls.Asker(ctx, req)
	if err != nil {
		return err
	}
	q := &req.Query
	_, stored := a.State.PreparedQuery(nil, q.ID)
	if stored == nil {
		return nil
	}
	if stored.TokenAccessor == "" && stored.StoredSecret() == "" { // the stored query has no token
		return nil
	}
	if !returnsTheSame(stored, q) && !hasACLWrite(a) {
		return errQueryToken
	}
	q.Token, q.TokenAccessor = stored.Token, stored.TokenAccessor
	req.KeepToken = stored.StoredSecret() != ""
	return nil
}

// errQueryToken means that a caller wants to change what a query returns, but does not know the query's token.
var errQueryToken = fmt.Errorf("%w: the query runs with the rights of its own token: "+
	"to change what it returns, send that token again in the field Token, or another one",
	wire.ErrPermissionDenied)

// returnsTheSame reports whether two versions of a query look for the same instances.
func returnsTheSame(a, b *wire.PreparedQuery) bool {
	renamesTemplate := a.Template.Type != "" && a.Name != b.Name // a template's variables depend on its name
	if a.Template != b.Template || renamesTemplate {
		return false
	}
	return reflect.DeepEqual(a.Service, b.Service)
}

// queryToken returns the token with whose rights a query runs: its own, or that of the caller.
func (e *API) queryToken(q *wire.PreparedQuery, callerToken string) (string, error) {
	switch {
	case !e.cfg.Access.Enabled():
		return callerToken, nil
	case q.TokenAccessor == "":
		return cmp.Or(q.StoredSecret(), callerToken), nil
	}
	_, t := e.cfg.State().ACLToken(nil, q.TokenAccessor)
	if t == nil {
		return "", fmt.Errorf("the token of the prepared query %s: %w", q.ID, wire.ErrACLNotFound)
	}
	return t.SecretID, nil
}

// hideQueries removes the queries that the caller may not list. For a caller with acl:write, it adds the token secrets instead.
// A caller who may read no query at all is not told that some were hidden.
func hideQueries(a *call.Asker, r *wire.IndexedPreparedQueries) (hidSome bool) {
	showQueryTokens(a, r)
	if hasACLWrite(a) {
		return false // this caller sees all queries, also unnamed ones
	}
	r.Queries, hidSome = call.Keep(a, r.Queries, func(a *call.Asker, q *wire.PreparedQuery) bool {
		// The caller lacks acl:write, so this hides every unnamed query. May is called so that report mode records the
		// decision.
		if !isNamedQuery(q) {
			return a.May(acl.ACL, "", acl.Write)
		}
		return a.May(acl.Query, q.Name, acl.Read)
	})
	return hidSome && a.SeesSome(acl.Query)
}

func hideQueryNodes(a *call.Asker, r *wire.PreparedQueryExecuteResponse) (hidSome bool) {
	if a.SeesAll(acl.Node, acl.Service) {
		return false
	}
	r.Nodes, hidSome = call.Keep(a, r.Nodes, seesInstance)
	return hidSome
}
