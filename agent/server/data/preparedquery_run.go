package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/data/template"
	"lictor/agent/server/state"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file runs prepared queries. A query first looks for instances in this datacenter. If
// there are none, servers of other datacenters run it.

// findQuery returns the query that a request names. If it finds a template, it returns
// the query that the template makes for this name.
func (e *API) findQuery(req *wire.PreparedQueryExecuteRequest) (*wire.PreparedQuery, error) {
	if req.QueryIDOrName == "" {
		return nil, errors.New("Must provide the ID or the name of a prepared query")
	}
	if len(req.QueryIDOrName) > template.MaxName {
		return nil, wire.ErrQueryNotFound
	}
	q := e.cfg.State().ResolvePreparedQuery(req.QueryIDOrName)
	if q == nil {
		return nil, wire.ErrQueryNotFound
	}
	if q.Template.Type == "" {
		return q, nil
	}
	generated, err := template.Generate(q, req.QueryIDOrName, req.Agent.Segment)
	if err != nil {
		return nil, fmt.Errorf("prepared query %s: %w", q.ID, err)
	}
	return generated, nil
}

func (e *API) explainQuery(ctx context.Context, req *wire.PreparedQueryExecuteRequest, reply *wire.PreparedQueryExplainResponse) error {
	a, err := e.calls.Asker(ctx, req)
	if err != nil {
		return err
	}
	q, err := e.findQuery(req)
	if errors.Is(err, wire.ErrQueryNotFound) && !a.May(acl.Query, req.QueryIDOrName, acl.Read) {
		return denyQuery(a, req.QueryIDOrName) // the same error as for a hidden query that exists
	}
	if err != nil {
		return err
	}
	if err := maySeeQuery(a, q, req.QueryIDOrName); err != nil {
		return err
	}
	reply.Query = *q.WithoutSecret()
	e.calls.Meta(&reply.QueryMeta, q.ModifyIndex)
	return nil
}

// executeQuery runs a query with the rights of the query's own token or, if it has none, of the caller's token. If this
// datacenter has no instance that the token may see, executeQuery asks the datacenters of the query's failover.
func (e *API) executeQuery(ctx context.Context, req *wire.PreparedQueryExecuteRequest, reply *wire.PreparedQueryExecuteResponse) error {
	q, err := e.findQuery(req)
	if err != nil {
		return err
	}
	token, err := e.queryToken(q, req.Token)
	if err != nil {
		return err
	}
	a, err := e.calls.Asker(ctx, &wire.QueryOptions{Token: token})
	if err != nil {
		return err
	}
	toRun := *q
	toRun.Service.Connect = q.Service.Connect || req.Connect
	// If the token may not read the service here, the query runs without a service name, and finds no local instance. The failover
	// below still sends the original query, because each datacenter checks the token itself. If the query has a name that the token
	// may not read either, the caller does not even learn that the query exists.
	if !seesInstancesOf(a, &wire.ServiceSpecificRequest{ServiceName: q.Service.Service}) {
		if isNamedQuery(q) && !a.May(acl.Query, q.Name, acl.Read) {
			return wire.ErrQueryNotFound
		}
		toRun.Service.Service = "" // no service has this name
		reply.SeesNothing = true
	}
	e.runQuery(&toRun, reply)
	reply.Service = q.Service.Service
	reply.Rights = a.Stamp() // a hash of the token's rights, by which a cache notices that they have changed
	filterQueryResult(a, &toRun, reply)
	s := e.cfg.State()
	sorted := nearestFirst(s, e.cfg.Datacenter, distanceSource(s, q, req), reply.Nodes, nodeOfInstance)
	reply.Nodes = limited(sorted, req.Limit)
	namesNoService := q.Service.Service == "" // a template can generate such a query
	if len(reply.Nodes) > 0 || namesNoService {
		return nil
	}
	remote := *req
	remote.Token = token
	err = e.failover(ctx, q, &remote, reply)
	rightsHaveChanged := wire.RightsDiffer(req.KnownRights, a.Stamp())
	if rightsHaveChanged {
		// The caller has cached an answer that it got with other rights (req.KnownRights). After an error, it would keep that
		// answer, with instances that it may not read any more. So a failed failover gives an empty answer instead.
		return nil
	}
	return err
}

// filterQueryResult removes the instances that the caller may not read. The reply says that some were removed, unless the query selects
// by tags or metadata: the flag would then reveal that a hidden instance has these tags or this metadata.
func filterQueryResult(a *call.Asker, q *wire.PreparedQuery, reply *wire.PreparedQueryExecuteResponse) {
	hidSome := hideQueryNodes(a, reply)
	reply.ResultsFilteredByACLs = hidSome && !q.HasConditions()
}

// executeRemoteQuery runs a query for a server of another datacenter. It looks for instances only in this datacenter.
// If there are none, the calling server asks the next datacenter.
func (e *API) executeRemoteQuery(
	ctx context.Context, req *wire.PreparedQueryExecuteRemoteRequest, reply *wire.PreparedQueryExecuteResponse,
) error {
	a, err := e.calls.Asker(ctx, req)
	if err != nil {
		return err
	}
	toRun := req.Query
	toRun.Service.Connect = toRun.Service.Connect || req.Connect
	e.runQuery(&toRun, reply)
	filterQueryResult(a, &toRun, reply)
	reply.Nodes = limited(reply.Nodes, req.Limit)
	return nil
}

func limited[T any](l []T, limit int) []T {
	if limit > 0 && len(l) > limit {
		return l[:limit]
	}
	return l
}

// runQuery finds the instances of this datacenter that match a query, in random order.
func (e *API) runQuery(q *wire.PreparedQuery, reply *wire.PreparedQueryExecuteResponse) {
	criteria := &q.Service
	requiredTags, excludedTags := splitTags(criteria.Tags)
	idx, instances := e.cfg.State().CheckServiceNodes(nil, criteria.Service, requiredTags, criteria.NodeMeta)
	if criteria.Connect {
		instances = wire.NativeInstances(instances)
	}
	if criteria.Peer != "" || criteria.SamenessGroup != "" { // only a server of Consul accepts such a query
		instances = nil
	}
	reply.Nodes = orEmpty(slices.DeleteFunc(instances, func(n wire.CheckServiceNode) bool {
		excluded := func(tag string) bool { return wire.HasTags(n.Service.Tags, []string{tag}) }
		return !healthy(n.Checks, criteria) || slices.ContainsFunc(excludedTags, excluded) ||
			!wire.HasMeta(n.Service.Meta, criteria.ServiceMeta)
	}))
	rand.Shuffle(len(reply.Nodes), func(i, j int) { reply.Nodes[i], reply.Nodes[j] = reply.Nodes[j], reply.Nodes[i] })
	reply.Service, reply.DNS, reply.Datacenter = criteria.Service, q.DNS, e.cfg.Datacenter
	e.calls.Meta(&reply.QueryMeta, idx)
}

// splitTags splits the tags of a query into those that an instance must have, and those
// that it must not have. The latter begin with "!".
func splitTags(tags []string) (requiredTags, excludedTags []string) {
	for _, tag := range tags {
		if excludedTag, ok := strings.CutPrefix(tag, "!"); ok {
			excludedTags = append(excludedTags, excludedTag)
		} else {
			requiredTags = append(requiredTags, tag)
		}
	}
	return requiredTags, excludedTags
}

// healthy reports whether the checks of an instance are good enough for a query.
func healthy(checks []*wire.HealthCheck, criteria *wire.ServiceQuery) bool {
	return !slices.ContainsFunc(checks, func(c *wire.HealthCheck) bool {
		toleratedWarning := c.Status == wire.HealthWarning && !criteria.OnlyPassing
		good := c.Status == wire.HealthPassing || toleratedWarning
		return !good && !slices.Contains(criteria.IgnoreCheckIDs, c.CheckID)
	})
}

// Names that stand for a node in ?near and in Service.Near.
const (
	nearAgent = "_agent" // the agent that was asked
	nearIP    = "_ip"    // the node that has the address of the client
)

// distanceSource returns the node from which the distance to the instances is measured. The
// request can name one; otherwise it is the one that the query names.
func distanceSource(s *state.Store, q *wire.PreparedQuery, req *wire.PreparedQueryExecuteRequest) wire.QuerySource {
	src := req.Source
	if src.NearNode() == "" {
		src = wire.QuerySource{Node: q.Service.Near}
	}
	switch src.Node {
	case nearAgent:
		return req.Agent
	case nearIP:
		src.Datacenter, src.Node = "", ""
		if addr, err := netip.ParseAddr(req.Source.Ip); err == nil {
			_, src.Node, _ = s.AddressOwners(nil, addr)
		}
	}
	return src
}

// failoverDatacenters returns the other datacenters that a query may ask, in order and
// each once. It leaves out unknown ones.
func (e *API) failoverDatacenters(f *wire.QueryFailover) []string {
	if f.NearestN == 0 && len(f.Datacenters) == 0 && len(f.Targets) == 0 {
		return nil
	}
	known := slices.DeleteFunc(e.nearestDatacenters(), func(dc string) bool { return dc == e.cfg.Datacenter })
	wanted := slices.Clone(known[:min(f.NearestN, len(known))])
	add := func(dc string) {
		dc = wire.Fold(dc)
		if slices.Contains(known, dc) && !slices.Contains(wanted, dc) {
			wanted = append(wanted, dc)
		}
	}
	for _, dc := range f.Datacenters {
		add(dc)
	}
	for _, t := range f.Targets {
		add(t.Datacenter)
	}
	return wanted
}

// failover asks other datacenters in order, until one has instances, and copies that answer to reply. If no datacenter
// has instances, it only sets reply.Failovers to the number of datacenters.
//
// It does not wait for a slow datacenter: after Config.FailoverNext it also asks the next one, and the first answer with
// instances wins.
//
// If no datacenter has instances and one did not answer, failover returns an error. An empty answer would make clients
// forget the instances that they know. But once gossip has marked all servers of a datacenter as failed, it counts as one without
// instances, as in Consul. Otherwise each query that finds nothing would fail for days.
func (e *API) failover(
	ctx context.Context, q *wire.PreparedQuery, req *wire.PreparedQueryExecuteRequest, reply *wire.PreparedQueryExecuteResponse,
) error {
	dcs := e.failoverDatacenters(&q.Service.Failover)
	if len(dcs) == 0 {
		return nil
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithTimeout(ctx, e.cfg.FailoverTotal)
	defer cancel()
	type answer struct {
		dc    string
		reply *wire.PreparedQueryExecuteResponse
		err   error
	}
	answers := make(chan answer, len(dcs))
	askedCount := 0
	askNext := func() {
		dc := dcs[askedCount]
		askedCount++
		remote := &wire.PreparedQueryExecuteRemoteRequest{
			Datacenter: dc, Query: *q, Limit: req.Limit, Connect: req.Connect, QueryOptions: req.QueryOptions,
		}
		remote.Query.Service.Connect = q.Service.Connect || req.Connect
		remote.MinQueryIndex = 0
		remote.Query.Token, remote.Query.TokenAccessor = "", "" // QueryOptions has the token with which the query runs
		calls.Go(func() {
			reply := &wire.PreparedQueryExecuteResponse{}
			err := e.cfg.Access.CallRemote(ctx, wire.MethodPreparedQueryExecuteRemote, remote, reply, rpcroute.CallOptions{Datacenter: dc})
			answers <- answer{dc, reply, err}
		})
	}
	var unansweredDCs []string
	askNext()
	askNextTicker := time.NewTicker(e.cfg.FailoverNext)
	defer askNextTicker.Stop()
	for finishedCount := 0; finishedCount < len(dcs); {
		select {
		case a := <-answers:
			if a.err == nil && len(a.reply.Nodes) > 0 {
				*reply = *a.reply
				reply.Rights = 0 // unknown: the hash covers the token's rights in one datacenter, and the answer depends on those in two
				reply.Datacenter, reply.Failovers = cmp.Or(a.reply.Datacenter, a.dc), askedCount
				return nil
			}
			if isDown := len(e.cfg.Router.Servers(a.dc)) == 0; a.err != nil && !isDown {
				e.log.Debug("a datacenter does not answer a prepared query", "datacenter", a.dc, "query", redact.Text(q.ID), "error", a.err)
				unansweredDCs = append(unansweredDCs, a.dc)
			}
			finishedCount++
			if askedCount < len(dcs) {
				askNext()
				askNextTicker.Reset(e.cfg.FailoverNext)
			}
		case <-askNextTicker.C:
			if askedCount < len(dcs) {
				askNext()
			}
		}
	}
	if len(unansweredDCs) > 0 {
		return fmt.Errorf("there is no instance of %.200q in this datacenter, and %s did not answer",
			q.Service.Service, strings.Join(unansweredDCs, ", "))
	}
	reply.Failovers = askedCount
	return nil
}
