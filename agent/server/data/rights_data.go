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

// This file says what a token must permit for the methods about keys, sessions and prepared queries.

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

func mayList(a *call.Asker, prefix string) error {
	if !a.ListKeys {
		return nil
	}
	return a.Require(acl.Key, prefix, acl.List)
}

func seesEntries(a *call.Asker, req *wire.KeyRequest) bool {
	return a.MaySome(acl.Key, req.Key, acl.Read)
}

func hideEntries(a *call.Asker, r *wire.IndexedDirEntries) (hid bool) {
	r.Entries, hid = call.Keep(a, r.Entries, func(a *call.Asker, e *wire.DirEntry) bool { return a.May(acl.Key, e.Key, acl.Read) })
	return hid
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

// mayWriteSession needs session:write for the node of a session. If there is no such session, the caller must be
// able to write some session.
func mayWriteSession(a *call.Asker, id string) error {
	_, s := a.State.SessionGet(nil, id)
	if s == nil && a.MayOther(acl.Session, "", acl.Write) || s != nil && a.May(acl.Session, s.Node, acl.Write) {
		return nil
	}
	return a.DenyWith(fmt.Sprintf("'session:write' on the node of the session %q", id))
}

func seesSessionsOf(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Session, req.Node, acl.Read)
}

func hideSessions(a *call.Asker, r *wire.IndexedSessions) (hid bool) {
	r.Sessions, hid = call.Keep(a, r.Sessions, func(a *call.Asker, s *wire.Session) bool { return a.May(acl.Session, s.Node, acl.Read) })
	return hid
}

// named reports whether a right for a name protects a prepared query. The ID of one without a name is a secret, and
// whoever knows it may read and run the query. A template for all names counts as a name.
func named(q *wire.PreparedQuery) bool { return q.Name != "" || q.Template.Type != "" }

// mayChangeQuery needs query:write for the name of a query, and for the one that it has now. One without a name
// belongs to its session.
func mayChangeQuery(a *call.Asker, req *wire.PreparedQueryRequest) error {
	if req.Op != wire.QueryCreate {
		_, now := a.State.PreparedQuery(nil, req.Query.ID)
		if !mayWriteQuery(a, now) {
			return a.DenyWith(fmt.Sprintf("'query:write' or, if it has no name, 'session:write' for the prepared query with the ID %q", req.Query.ID))
		}
		if req.Op == wire.QueryDelete {
			return nil
		}
	}
	if named(&req.Query) {
		return a.Require(acl.Query, req.Query.Name, acl.Write)
	}
	return mayWriteSession(a, req.Query.Session)
}

// mayWriteQuery reports whether the caller may change a query that exists. If q is nil, there is none, and the caller must
// be able to write some query.
func mayWriteQuery(a *call.Asker, q *wire.PreparedQuery) bool {
	switch {
	case q == nil:
		return a.MayOther(acl.Query, "", acl.Write) || a.MaySome(acl.Session, "", acl.Write)
	case named(q):
		return a.May(acl.Query, q.Name, acl.Write)
	}
	return mayWriteSession(a, q.Session) == nil
}

func mayReadQuery(a *call.Asker, req *wire.PreparedQuerySpecificRequest) error {
	_, q := a.State.PreparedQuery(nil, req.QueryID)
	return maySeeQuery(a, q, req.QueryID)
}

// maySeeQuery needs query:read for the name of a query, or acl:write. The caller knows the query by its name or its ID.
func maySeeQuery(a *call.Asker, q *wire.PreparedQuery, known string) error {
	if q == nil || !named(q) || a.Rules().Allow(acl.ACL, "", acl.Write) || a.May(acl.Query, q.Name, acl.Read) {
		return nil
	}
	return denyQuery(a, known)
}

// denyQuery returns the error for a prepared query that the caller may not read. It can be a template with another name.
func denyQuery(a *call.Asker, known string) error {
	return a.DenyWith(fmt.Sprintf("'query:read' for the prepared query behind %q", known))
}

// showQueryTokens puts the secrets of the tokens into queries for callers that may see them, and hides
// nothing.
func showQueryTokens(a *call.Asker, r *wire.IndexedPreparedQueries) bool {
	if !slices.ContainsFunc(r.Queries, func(q *wire.PreparedQuery) bool { return q.Token != "" }) || !a.Rules().Allow(acl.ACL, "", acl.Write) {
		return false
	}
	shown := slices.Clone(r.Queries)
	for i, q := range shown {
		if secret := querySecret(a, q.ID); secret != "" {
			with := *q
			with.Token = secret
			shown[i] = &with
		}
	}
	r.Queries = shown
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

// setQueryToken replaces the secret of a query's token by its public name. If this server does not know
// the token, the secret stays: the token may be made later, or be only in the primary datacenter.
func (e *API) setQueryToken(ctx context.Context, req *wire.PreparedQueryRequest) error {
	q := &req.Query
	q.TokenAccessor, req.KeepToken = "", false
	switch {
	case q.Token == "" || !e.cfg.Access.Enabled():
		return nil
	case q.Token == wire.HiddenToken: // an update by somebody who could not see it
		a, err := e.calls.Asker(ctx, req)
		if err != nil {
			return err
		}
		_, now := a.State.PreparedQuery(nil, q.ID)
		if now == nil || now.TokenAccessor == "" && now.StoredSecret() == "" {
			return nil
		}
		if !returnsTheSame(now, q) && !a.Rules().Allow(acl.ACL, "", acl.Write) {
			return errQueryToken
		}
		q.Token, q.TokenAccessor, req.KeepToken = now.Token, now.TokenAccessor, now.StoredSecret() != ""
		return nil
	}
	s := e.cfg.State()
	if _, t := s.ACLTokenBySecret(nil, q.Token); t != nil && !s.MayGoBack() { // Consul's servers know it only by its secret
		q.TokenAccessor = t.AccessorID
	} else {
		req.KeepToken = true
	}
	return nil
}

// errQueryToken means that a caller wants to read with a token that it does not know.
var errQueryToken = fmt.Errorf("%w: the query runs with the rights of its own token: to change what it returns, send that token again in the field Token, or another one",
	wire.ErrPermissionDenied)

// returnsTheSame reports whether two versions of a query look for the same instances.
func returnsTheSame(a, b *wire.PreparedQuery) bool {
	if a.Template != b.Template || a.Template.Type != "" && a.Name != b.Name { // the name is part of what a template looks for
		return false
	}
	return reflect.DeepEqual(a.Service, b.Service)
}

// queryToken returns the token with whose rights a query runs: its own, or that of the caller.
func (e *API) queryToken(q *wire.PreparedQuery, caller string) (string, error) {
	switch {
	case !e.cfg.Access.Enabled():
		return caller, nil
	case q.TokenAccessor == "":
		return cmp.Or(q.StoredSecret(), caller), nil
	}
	_, t := e.cfg.State().ACLToken(nil, q.TokenAccessor)
	if t == nil {
		return "", fmt.Errorf("the token of the prepared query %s: %w", q.ID, wire.ErrACLNotFound)
	}
	return t.SecretID, nil
}

func hideQueries(a *call.Asker, r *wire.IndexedPreparedQueries) (hid bool) {
	showQueryTokens(a, r)
	if a.Rules().Allow(acl.ACL, "", acl.Write) {
		return false // this caller could give itself any right, so it sees all queries, also unnamed ones
	}
	r.Queries, hid = call.Keep(a, r.Queries, func(a *call.Asker, q *wire.PreparedQuery) bool {
		if !named(q) {
			return a.May(acl.ACL, "", acl.Write)
		}
		return a.May(acl.Query, q.Name, acl.Read)
	})
	return hid && a.SeesSome(acl.Query)
}

func hideQueryNodes(a *call.Asker, r *wire.PreparedQueryExecuteResponse) (hid bool) {
	if a.SeesAll(acl.Node, acl.Service) {
		return false
	}
	r.Nodes, hid = call.Keep(a, r.Nodes, seesInstance)
	return hid
}
