package data

import (
	"cmp"
	"context"
	"errors"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file judges the writes that an agent will send later, for "acl report". It uses the checks of the real writes, and writes nothing.

var errNoReport = errors.New("this server is not in report mode")

func (e *API) needsMethods() []call.Method {
	return []call.Method{call.Unary(e.calls, wire.MethodACLNeeds, call.Free, e.needs)}
}

// needs passes the needs of an agent to the server that has asked for them. The agent may lie, because the report is only advice to an
// operator. The reply says nothing about the tokens.
func (e *API) needs(ctx context.Context, req *wire.ACLNeedsRequest, _ *wire.Empty) error {
	if !e.cfg.Access.InReportMode() { // any member can send the query, so the tokens go no further
		return errNoReport
	}
	if req.Server == "" || req.Server == e.cfg.Access.Node() {
		return e.cfg.Access.AddNeeds(req, func(observe func(*acl.Caller, acl.Permission, bool)) error { return e.judgeNeeds(ctx, req, observe) })
	}
	for _, s := range e.cfg.Router.Servers(e.cfg.Datacenter) {
		if s.Name == req.Server {
			forwarded := *req
			forwarded.Server = "" // the request is not forwarded again
			return call.Hop(e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, s.Addr, wire.MethodACLNeeds, &forwarded, &wire.Empty{}))
		}
	}
	return wire.ErrNoServers
}

func (e *API) judgeNeeds(ctx context.Context, req *wire.ACLNeedsRequest, observe func(*acl.Caller, acl.Permission, bool)) error {
	for _, need := range e.withHeldLocks(req.Needs) {
		write, check := e.writeFor(req, need)
		if write == nil {
			continue
		}
		a, err := e.calls.Asker(ctx, write)
		if err != nil {
			return err
		}
		caller := *a.Caller
		caller.Observe, a.Caller = observe, &caller
		check(a) // observe gets the decisions
	}
	return nil
}

// withHeldLocks replaces the locks in needs by those that the sessions really hold. An agent does not know the locks that are older than
// its start, or that were taken or released in another way. Such a lock is judged with the token of its session.
func (e *API) withHeldLocks(needs []wire.ACLNeed) (all []wire.ACLNeed) {
	type lock struct{ session, key string }
	listed := map[lock]bool{}
	for _, need := range needs {
		if need.Key != "" {
			if _, entry := e.cfg.State().KVSGet(nil, need.Key); entry == nil || !wire.SameName(entry.Session, need.Session) {
				continue
			}
		}
		all = append(all, need)
		listed[lock{need.Session, need.Key}] = true
	}
	for _, need := range needs {
		if need.Session == "" || need.Key != "" {
			continue
		}
		for _, need.Key = range e.cfg.State().SessionLocks(need.Session) {
			if l := (lock{need.Session, need.Key}); !listed[l] {
				all, listed[l] = append(all, need), true
			}
		}
	}
	return all
}

// writeFor returns the request that a need stands for, and the check of that request. It returns nil if the need has ended.
func (e *API) writeFor(req *wire.ACLNeedsRequest, need wire.ACLNeed) (wire.WithToken, func(*call.Asker) error) {
	sender := wire.WriteRequest{Token: need.Token, From: cmp.Or(need.From, req.From)}
	if need.Session != "" {
		if _, s := e.cfg.State().SessionGet(nil, need.Session); s == nil {
			return nil, nil
		}
		if need.Key != "" {
			return &sender, func(a *call.Asker) error { return mayWriteKey(a, wire.KVUnlock, need.Key) }
		}
		return &sender, func(a *call.Asker) error { return mayWriteSession(a, need.Session) }
	}
	write := &wire.RegisterRequest{Node: req.Node, SkipNodeUpdate: true, WriteRequest: sender}
	switch {
	case need.CheckID != "":
		write.Check = &wire.HealthCheck{CheckID: need.CheckID, ServiceID: need.ServiceID}
	case need.ServiceID != "":
		write.Service = &wire.NodeService{ID: need.ServiceID, Service: need.Service}
	}
	if isForNode := need.ServiceID == ""; isForNode {
		write.AsMember = req.AsMember
	}
	return write, func(a *call.Asker) error { return mayRegister(a, write) }
}
