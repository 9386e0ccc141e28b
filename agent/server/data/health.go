package data

import (
	"encoding/binary"
	"errors"
	"hash/maphash"
	"maps"
	"slices"
	"strconv"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
	"lictor/rpc/wire/filter"
)

func (e *API) healthMethods() []call.Method {
	return []call.Method{
		call.Read(e.calls, wire.MethodHealthChecksInState, call.OnlyIf(seesSome[wire.ChecksInStateRequest](acl.Node), checkList), stateNamed, e.checksInState),
		call.Read(e.calls, wire.MethodHealthNodeChecks, call.OnlyIf(seesAskedNode, checkList), nodeNamed, e.nodeChecks),
		call.Read(e.calls, wire.MethodHealthServiceChecks, call.OnlyIf(seesInstancesOf, checkList), serviceNamed, e.serviceChecks),
		call.ReadAs(e.calls, wire.MethodHealthServiceNodes, call.InHandler, serviceNamed, e.healthServiceNodes),
		call.ReadAs(e.calls, wire.MethodHealthServiceNodesJSON, call.InHandler, func(req *wire.ServiceNodesJSONRequest) error {
			return serviceNamed(&req.ServiceSpecificRequest)
		}, e.healthServiceNodesJSON),
		call.ReadAs(e.calls, wire.MethodHealthFailing, call.InHandler, nil, e.healthFailing),
	}
}

var errNoState = errors.New("Must provide check state")

func stateNamed(req *wire.ChecksInStateRequest) error { return required(req.State, errNoState) }

func checkNodeName(c *wire.HealthCheck) string { return c.Node }

func (e *API) checksInState(s *state.Store, ws state.WatchSet, req *wire.ChecksInStateRequest, reply *wire.IndexedHealthChecks) (uint64, error) {
	idx, checks := s.ChecksInState(ws, req.State, req.NodeMetaFilters)
	reply.HealthChecks = list(near(s, e.cfg.Datacenter, req.Source, checks, checkNodeName))
	return idx, nil
}

func (e *API) nodeChecks(s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedHealthChecks) (uint64, error) {
	idx, checks := s.NodeChecks(ws, req.Node)
	reply.HealthChecks = list(checks)
	return idx, nil
}

func (e *API) serviceChecks(s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedHealthChecks) (uint64, error) {
	idx, checks := s.ServiceChecks(ws, req.ServiceName, req.NodeMetaFilters)
	reply.HealthChecks = list(near(s, e.cfg.Datacenter, req.Source, checks, checkNodeName))
	return idx, nil
}

func instanceNode(n wire.CheckServiceNode) string {
	if n.Node == nil {
		return ""
	}
	return n.Node.Node
}

// seesAllInstances reports whether no instance of a service is hidden from the caller.
func seesAllInstances(a *call.Asker, service string) bool {
	return a.SeesAll(acl.Node) && a.May(acl.Service, service, acl.Read)
}

func (e *API) healthServiceNodes(a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedCheckServiceNodes) (uint64, error) {
	reply.Nodes = []wire.CheckServiceNode{}
	if !seesInstancesOf(a, req) {
		reply.SeesNothing = true
		return 0, nil
	}
	if req.Source.Node == "" { // a change of a distance does not change the index
		reply.Epoch = epoch(a, s)
		if req.IndexOnly {
			return s.HealthIndex(ws, req.ServiceName), nil
		}
	}
	idx, nodes := s.CheckServiceNodes(ws, req.ServiceName, tagsOf(req), req.NodeMetaFilters)
	if !mesh(req) {
		reply.Nodes = list(near(s, e.cfg.Datacenter, req.Source, nodes, instanceNode))
	}
	if !seesAllInstances(a, req.ServiceName) {
		seen, hid := call.Keep(a, reply.Nodes, seesInstance)
		reply.Nodes, reply.ResultsFilteredByACLs = seen, hid && !req.HasConditions()
	}
	var err error
	reply.Nodes, err = filter.List(req.Filter, reply.Nodes) // only now: see call.Filters
	return idx, err
}

var epochSeed = maphash.MakeSeed()

// epoch returns the value of wire.IndexedCheckServiceNodes.Epoch.
func epoch(a *call.Asker, s *state.Store) uint64 {
	return 1 | maphash.Comparable(epochSeed, struct {
		store      uint64
		rules      acl.RulesID
		reportMode bool
	}{s.ID(), a.Rules().ID(), a.Observe != nil})
}

// healthServiceNodesJSON is like healthServiceNodes, but replies with the JSON of the HTTP
// API. Only Lictor agents call it. The encoded answer serves all equal requests, from any
// agent, until the service changes.
//
// Three kinds of answers are not cached: those for callers that may not see every instance, those that are sorted by
// distance, because a change of a coordinate does not change their index, and those for the mesh, which are always empty.
func (e *API) healthServiceNodesJSON(a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.ServiceNodesJSONRequest, reply *wire.EncodedAnswer) (uint64, error) {
	cached := req.Source.Node == "" && !mesh(&req.ServiceSpecificRequest) && seesAllInstances(a, req.ServiceName)
	var room [256]byte
	var key []byte
	if cached {
		key = serviceNodesKey(room[:0], req)
		idx := s.HealthIndex(ws, req.ServiceName)
		if body, ok := e.encoded.get(s.AbandonCh(), key, idx); ok {
			reply.Body = body
			return idx, nil
		}
	}
	var plain wire.IndexedCheckServiceNodes
	whole := req.ServiceSpecificRequest
	whole.IndexOnly = false // other callers get this answer, too
	idx, err := e.healthServiceNodes(a, s, ws, &whole, &plain)
	if err != nil {
		return idx, err
	}
	reply.Body, reply.QueryMeta = answers.AppendInstances(nil, plain.Nodes, req.Passing), plain.QueryMeta
	if cached {
		e.encoded.put(s.AbandonCh(), key, idx, reply.Body)
	}
	return idx, nil
}

// serviceNodesKey appends to b the parts of a request on which a cached answer depends. Each
// part follows its length, so two different requests never have the same key.
func serviceNodesKey(b []byte, req *wire.ServiceNodesJSONRequest) []byte {
	part := func(s string) { b = append(binary.AppendUvarint(b, uint64(len(s))), s...) }
	part(req.ServiceName)
	part(req.Filter)
	part(strconv.FormatBool(req.Passing))
	tags := tagsOf(&req.ServiceSpecificRequest)
	b = binary.AppendUvarint(b, uint64(len(tags)))
	for _, tag := range tags {
		part(tag)
	}
	for _, k := range slices.Sorted(maps.Keys(req.NodeMetaFilters)) {
		part(k)
		part(req.NodeMetaFilters[k])
	}
	return b
}
