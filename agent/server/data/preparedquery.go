package data

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/data/template"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

func (e *API) preparedQueryMethods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodPreparedQueryApply, call.Needs(mayChangeQuery), checkPreparedQuery, e.preparedQueryApply),
		call.OrError[wire.PreparedQuerySpecificRequest](
			call.Read(e.calls, wire.MethodPreparedQueryGet,
				call.Needs(mayReadQuery).And(call.Shows(showQueryTokens)), nil, e.preparedQueryGet),
			func(r *wire.IndexedPreparedQueries) bool { return len(r.Queries) > 0 }, wire.ErrQueryNotFound),
		call.Read(e.calls, wire.MethodPreparedQueryList, call.Shows(hideQueries), nil, e.preparedQueryList),
		// The handler checks the rights, because the name in the request may resolve to a template.
		call.ReadOnce(e.calls, wire.MethodPreparedQueryExplain, call.InHandler, e.calls.MayAnswer, e.explainQuery),
		// The handler checks the rights, because a query may have a token of its own.
		call.ReadOnce(e.calls, wire.MethodPreparedQueryExecute, call.InHandler, e.calls.MayAnswer, e.executeQuery),
		// The handler checks the rights, because the request's limit on results counts only the instances that the token may read.
		call.ReadOnce(e.calls, wire.MethodPreparedQueryExecuteRemote, call.InHandler, e.calls.MayAnswer, e.executeRemoteQuery),
	}
}

// maxPreparedQuery limits the size of a query as JSON, in bytes. Each lookup reads the whole
// query.
const maxPreparedQuery = 128 << 10

// invalidQuery returns an error about a query that cannot be stored.
func invalidQuery(format string, args ...any) error {
	return fmt.Errorf("Invalid prepared query: "+format, args...)
}

func checkPreparedQuery(req *wire.PreparedQueryRequest) error {
	q := &req.Query
	switch req.Op {
	case wire.QueryDelete:
		return nil
	case wire.QueryCreate:
		if q.ID != "" {
			return errors.New("ID must be empty when creating a new prepared query")
		}
	case wire.QueryUpdate:
	default:
		return fmt.Errorf("Invalid prepared query operation '%.32s'", req.Op)
	}
	switch {
	case q.Name == "" && q.Template.Type == "" && q.Session == "":
		return invalidQuery("Must be bound to a session, or have a Name")
	case len(q.Name) > template.MaxName:
		return limit.NameLength.Mark(invalidQuery("Name has %d bytes, at most %d are allowed", len(q.Name), template.MaxName))
	case q.Template.Type != "" && q.Template.Type != wire.TemplateNamePrefix:
		return invalidQuery("Bad Template.Type '%.64s', the only one is '%s'", q.Template.Type, wire.TemplateNamePrefix)
	}
	if err := cmp.Or(checkPlainName("Name", q.Name), checkServiceQuery(&q.Service), checkQueryTTL(q.DNS.TTL)); err != nil {
		return err
	}
	if b, err := json.Marshal(q); err != nil || len(b) > maxPreparedQuery {
		return limit.PreparedQuery.Mark(invalidQuery("%w: it has %d bytes as JSON, and at most %d are allowed; store several smaller ones",
			wire.ErrTooLarge, len(b), maxPreparedQuery))
	}
	if err := template.CheckTexts(q); err != nil {
		return invalidTemplate(err)
	}
	return nil
}

// invalidTemplate returns the error for a template that cannot be stored, with Consul's text.
func invalidTemplate(err error) error {
	return fmt.Errorf("raft apply failed: failed compiling template: %w", err)
}

func checkServiceQuery(s *wire.ServiceQuery) error {
	f := &s.Failover
	selectsDatacenters := f.NearestN > 0 || len(f.Datacenters) > 0
	switch {
	case s.Service == "":
		return invalidQuery("Must provide a Service name to query")
	case s.Peer != "" || s.SamenessGroup != "":
		return invalidQuery("Service.Peer and Service.SamenessGroup cannot be used: there is no cluster peering")
	case f.NearestN < 0:
		return invalidQuery("Bad Service.Failover.NearestN '%d', must not be negative", f.NearestN)
	case len(f.Targets) > 0 && selectsDatacenters:
		return invalidQuery("Service.Failover.Targets cannot be used together with NearestN or Datacenters")
	}
	for _, t := range f.Targets {
		if t.PeerName != "" || t.Datacenter == "" {
			return invalidQuery("Service.Failover.Targets must name datacenters: there is no cluster peering")
		}
	}
	return nil
}

func checkQueryTTL(ttl string) error {
	if ttl == "" {
		return nil
	}
	d, err := time.ParseDuration(ttl)
	switch {
	case err != nil:
		return invalidQuery("Bad DNS TTL '%.64s': %w", ttl, err)
	case d < 0:
		return invalidQuery("Bad DNS TTL '%.64s': must not be negative", ttl)
	}
	return nil
}

func (e *API) preparedQueryApply(ctx context.Context, original *wire.PreparedQueryRequest, id *string) error {
	req := *original
	// Check the template here, and not when the log entry is applied. Servers that were
	// built with different versions of Go could disagree about a regular expression.
	if req.Op != wire.QueryDelete {
		if err := template.Check(&req.Query); err != nil {
			return invalidTemplate(err)
		}
	}
	if req.Op == wire.QueryCreate {
		req.Query.ID = call.NewID()
	} else if _, stored := e.cfg.State().PreparedQuery(nil, req.Query.ID); stored == nil {
		return state.NoQuery(req.Query.ID)
	}
	if err := e.cfg.State().CheckQueryName(&req.Query); err != nil && req.Op != wire.QueryDelete {
		return fmt.Errorf("raft apply failed: %w", err)
	}
	if err := e.setQueryToken(ctx, &req); err != nil {
		return err
	}
	_, err := e.calls.WriteAs(ctx, fsm.PreparedQuery, &req, "raft apply failed")
	if errors.Is(err, state.ErrNoQuery) {
		return errors.Unwrap(err) // clients expect this error without the prefix "raft apply failed"
	}
	if err != nil {
		return err
	}
	*id = req.Query.ID
	return nil
}

func (e *API) preparedQueryGet(
	s *state.Store, ws state.WatchSet, req *wire.PreparedQuerySpecificRequest, reply *wire.IndexedPreparedQueries,
) (uint64, error) {
	idx, q := s.PreparedQuery(ws, req.QueryID)
	if q == nil {
		return idx, call.ErrNothing
	}
	reply.Queries = append(reply.Queries, q.WithoutSecret())
	return idx, nil
}

func (e *API) preparedQueryList(
	s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.IndexedPreparedQueries,
) (uint64, error) {
	idx, all := s.PreparedQueries(ws)
	for i, q := range all {
		all[i] = q.WithoutSecret()
	}
	reply.Queries = orEmpty(all)
	return idx, nil
}
