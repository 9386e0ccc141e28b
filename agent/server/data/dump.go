package data

import (
	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// dumpMethods returns the methods with which the web pages and programs read much of the catalog at once.
func (e *API) dumpMethods() []call.Method {
	return []call.Method{
		call.Read(e.calls, wire.MethodInternalNodeInfo,
			call.OnlyIf(seesAskedNode, readableNodeInfos.IgnoringBadFilters()).Within(nodeChecksScope), requireNodeName, e.nodeInfo),
		call.Read(e.calls, wire.MethodInternalNodeDump,
			call.OnlyIf(seesSome[wire.DCSpecificRequest](acl.Node), readableNodeInfos).Within(catalogScope), nil, e.nodeDump),
		call.Read(e.calls, wire.MethodInternalServiceDump,
			call.OnlyIf(seesSome[wire.ServiceDumpRequest](acl.Service, acl.Node), readableInstances).
				Within(scopeOf[wire.ServiceDumpRequest](allNodes, allServices)), nil, e.serviceDump),
		call.Read(e.calls, wire.MethodInternalCatalogOverview, call.To(acl.Operator, acl.Read), nil, e.catalogOverview),
	}
}

func (e *API) nodeInfo(s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedNodeDump) (uint64, error) {
	idx, dump := s.NodeInfo(ws, req.Node)
	reply.Dump = orEmpty(dump)
	return idx, nil
}

func (e *API) nodeDump(s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedNodeDump) (uint64, error) {
	idx, dump := s.NodeDump(ws)
	reply.Dump = orEmpty(dump)
	return idx, nil
}

func (e *API) serviceDump(
	s *state.Store, ws state.WatchSet, req *wire.ServiceDumpRequest, reply *wire.IndexedCheckServiceNodes,
) (uint64, error) {
	dump := s.ServiceDump
	if req.UseServiceKind {
		dump = func(ws state.WatchSet) (uint64, []wire.CheckServiceNode) {
			return s.ServiceDumpOfKind(ws, req.ServiceKind)
		}
	}
	idx, nodes := dump(ws)
	reply.Nodes = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, nodes, nodeOfInstance))
	return idx, nil
}

func (e *API) catalogOverview(s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.CatalogOverview) (uint64, error) {
	idx, o := s.Overview(ws)
	reply.Nodes, reply.Services, reply.Checks = orEmpty(o.Nodes), orEmpty(o.Services), orEmpty(o.Checks)
	return idx, nil
}
