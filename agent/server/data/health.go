package data

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strconv"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/internal/apijson"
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
		call.ReadAs(e.calls, wire.MethodHealthServiceNodes, call.InHandler.Within(instancesScope), checkInstancesRequest, e.healthServiceNodes),
		call.ReadAs(e.calls, wire.MethodHealthServiceNodesJSON, call.InHandler.Within(func(a *call.Asker, req *wire.ServiceNodesJSONRequest) acl.Scope {
			return instancesScope(a, &req.ServiceSpecificRequest)
		}), func(req *wire.ServiceNodesJSONRequest) error {
			return checkInstancesRequest(&req.ServiceSpecificRequest)
		}, e.healthServiceNodesJSON),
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

// healthServiceNodesJSON is like healthServiceNodes, but replies with the JSON of the HTTP API. Only Lictor agents call
// it. The encoded answer is cached, and serves all equal requests, from any agent, until the service changes.
//
// These answers are not cached:
//   - Answers for callers that may not see every instance.
//   - Answers that are sorted by distance, because a change of a coordinate does not change their index.
//   - Answers for gateways or for a peer, which are always empty.
func (e *API) healthServiceNodesJSON(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ServiceNodesJSONRequest, reply *wire.EncodedAnswer,
) (uint64, error) {
	alwaysEmpty := req.Ingress || req.ForPeer()
	cacheable := req.Source.NearNode() == "" && !alwaysEmpty && seesAllInstances(a, req.ServiceName)
	var keyBuffer [256]byte
	var key []byte
	if cacheable {
		key = serviceNodesKey(keyBuffer[:0], req)
		idx := s.HealthIndex(ws, req.ServiceName)
		if body, ok := e.encoded.get(s.AbandonCh(), key, idx); ok {
			reply.Body = body
			return idx, nil
		}
	}
	var unencoded wire.IndexedCheckServiceNodes
	fullReq := req.ServiceSpecificRequest
	fullReq.IndexOnly = false // the cache gives this answer to other callers too, so it must be complete
	idx, err := e.healthServiceNodes(a, s, ws, &fullReq, &unencoded)
	if err != nil {
		return idx, err
	}
	reply.QueryMeta = unencoded.QueryMeta
	reply.Body, err = apijson.AppendInstances(nil, unencoded.Nodes, req.Passing, e.cfg.MaxResponse)
	if err != nil {
		return idx, err
	}
	if cacheable {
		e.encoded.put(s.AbandonCh(), key, idx, reply.Body)
	}
	return idx, nil
}

// serviceNodesKey appends to b the parts of a request on which a cached answer depends. Each
// part follows its length, so two different requests never have the same key.
func serviceNodesKey(b []byte, req *wire.ServiceNodesJSONRequest) []byte {
	appendPart := func(s string) { b = append(binary.AppendUvarint(b, uint64(len(s))), s...) }
	appendPart(req.ServiceName)
	appendPart(req.Filter)
	appendPart(strconv.FormatBool(req.Passing))
	appendPart(strconv.FormatBool(req.Connect))
	appendPart(strconv.Itoa(req.HealthFilterType))
	tags := tagsOf(&req.ServiceSpecificRequest)
	b = binary.AppendUvarint(b, uint64(len(tags)))
	for _, tag := range tags {
		appendPart(tag)
	}
	for _, k := range slices.Sorted(maps.Keys(req.NodeMetaFilters)) {
		appendPart(k)
		appendPart(req.NodeMetaFilters[k])
	}
	return b
}
