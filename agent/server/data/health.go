package data

import (
	"errors"
	"fmt"
	"hash/maphash"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

func (e *API) healthMethods() []call.Method {
	return []call.Method{
		call.Read(e.calls, wire.MethodHealthChecksInState,
			call.OnlyIf(seesSome[wire.ChecksInStateRequest](acl.Node), readableChecks).
				Within(scopeOf[wire.ChecksInStateRequest](allNodes, allServices)), requireState, e.checksInState),
		call.Read(e.calls, wire.MethodHealthNodeChecks, call.OnlyIf(seesAskedNode, readableChecks).Within(nodeChecksScope), requireNodeName, e.nodeChecks),
		call.Read(e.calls, wire.MethodHealthServiceChecks,
			call.OnlyIf(seesInstancesOf, readableChecks).Within(instancesScope), requireServiceName, e.serviceChecks),
		call.ReadAs(e.calls, wire.MethodHealthServiceNodes, call.InHandler.Within(instancesScope), checkInstancesRequest, e.cachedServiceNodes),
		call.ReadAs(e.calls, wire.MethodHealthFailing, call.InHandler.Within(failingScope), nil, e.healthFailing),
	}
}

var errNoState = errors.New("Must provide check state")

func requireState(req *wire.ChecksInStateRequest) error { return required(req.State, errNoState) }

func checkInstancesRequest(req *wire.ServiceSpecificRequest) error {
	if req.HealthFilterType < wire.HealthFilterNone || req.HealthFilterType > wire.HealthFilterPassing {
		return fmt.Errorf("Invalid HealthFilterType %d: it must be 0 (all instances), 1 (not critical) or 2 (passing)",
			req.HealthFilterType)
	}
	return requireServiceName(req)
}

// filterByHealth removes the instances that a value of HealthFilterType excludes. It changes the list.
func filterByHealth(instances []wire.CheckServiceNode, filterType int) []wire.CheckServiceNode {
	if filterType == wire.HealthFilterNone {
		return instances
	}
	excludes := func(c *wire.HealthCheck) bool {
		if filterType == wire.HealthFilterPassing {
			return c.Status != wire.HealthPassing
		}
		return c.Status == wire.HealthCritical
	}
	return slices.DeleteFunc(instances, func(i wire.CheckServiceNode) bool { return slices.ContainsFunc(i.Checks, excludes) })
}

func nodeOfCheck(c *wire.HealthCheck) string { return c.Node }

func (e *API) checksInState(
	s *state.Store, ws state.WatchSet, req *wire.ChecksInStateRequest, reply *wire.IndexedHealthChecks,
) (uint64, error) {
	idx, checks := s.ChecksInState(ws, req.State, req.NodeMetaFilters)
	reply.HealthChecks = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, checks, nodeOfCheck))
	return idx, nil
}

func (e *API) nodeChecks(
	s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedHealthChecks,
) (uint64, error) {
	idx, checks := s.NodeChecks(ws, req.Node)
	reply.HealthChecks = orEmpty(checks)
	return idx, nil
}

func (e *API) serviceChecks(
	s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedHealthChecks,
) (uint64, error) {
	idx, checks := s.ServiceChecks(ws, req.ServiceName, req.NodeMetaFilters)
	reply.HealthChecks = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, checks, nodeOfCheck))
	return idx, nil
}

func nodeOfInstance(n wire.CheckServiceNode) string {
	if n.Node == nil {
		return ""
	}
	return n.Node.Node
}

// seesAllInstances reports whether no instance of a service is hidden from the caller.
func seesAllInstances(a *call.Asker, service string) bool {
	return a.SeesAll(acl.Node) && a.May(acl.Service, service, acl.Read)
}

func (e *API) healthServiceNodes(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedCheckServiceNodes,
) (uint64, error) {
	reply.Nodes = []wire.CheckServiceNode{}
	if !seesInstancesOf(a, req) {
		reply.SeesNothing = true
		return 0, filter.Validate[wire.CheckServiceNode](req.Filter)
	}
	// Two replies with the same Epoch and the same index are equal. So a caller that has cached a reply can ask for only these two
	// numbers (IndexOnly). A reply that is sorted by distance gets no Epoch, because a change of a distance does not change the index.
	if req.Source.NearNode() == "" {
		reply.Epoch = epoch(a, s)
		if req.IndexOnly {
			return s.HealthIndex(ws, req.ServiceName), nil
		}
	}
	idx, nodes := s.CheckServiceNodes(ws, req.ServiceName, tagsOf(req), req.NodeMetaFilters)
	switch {
	case req.Ingress: // there are no gateways
		nodes = nil
	case req.Connect:
		nodes = wire.NativeInstances(nodes)
	}
	reply.Nodes = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, nodes, nodeOfInstance))
	if !seesAllInstances(a, req.ServiceName) {
		visible, hidSome := call.Keep(a, reply.Nodes, seesInstance)
		// If the request selects by tags or metadata, the flag stays false: it would reveal that a hidden instance matches.
		reply.Nodes, reply.ResultsFilteredByACLs = visible, hidSome && !req.HasConditions()
	}
	// Filter by health after the ACL check. Otherwise ResultsFilteredByACLs would reveal the health of hidden instances.
	reply.Nodes = filterByHealth(reply.Nodes, req.HealthFilterType)
	var err error
	reply.Nodes, err = filter.List(req.Filter, reply.Nodes) // filter after the ACL check: see call.Filters
	return idx, err
}

var epochSeed = maphash.MakeSeed()

// epoch returns the value of wire.IndexedCheckServiceNodes.Epoch: a hash of the identity of the store and of the caller's
// rights. The lowest bit is set, because 0 means "no epoch".
func epoch(a *call.Asker, s *state.Store) uint64 {
	return 1 | maphash.Comparable(epochSeed, struct {
		store, rights uint64
	}{s.ID(), a.Stamp()})
}
