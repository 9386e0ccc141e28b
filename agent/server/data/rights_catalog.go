package data

import (
	"maps"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file says what a token must permit for the methods about nodes, services and checks. Here and in the other files
// rights_*.go, the name of a function tells its job:
//
//   - may... decides whether a request is refused.
//   - sees... reports whether the caller may read an object.
//   - hide... removes from a reply the objects that the caller may not read, and reports whether it has removed any.

// The rights of methods that reply with a list. Each right keeps only the elements that the caller may read.
var (
	readableNodes        = call.Lists(func(r *wire.IndexedNodes) *[]*wire.Node { return &r.Nodes }, seesNode)
	readableServiceNodes = call.Lists(func(r *wire.IndexedServiceNodes) *[]*wire.ServiceNode { return &r.ServiceNodes }, seesServiceNode)
	readableChecks       = call.Lists(func(r *wire.IndexedHealthChecks) *[]*wire.HealthCheck { return &r.HealthChecks }, seesCheck)
	readableInstances    = call.Lists(func(r *wire.IndexedCheckServiceNodes) *[]wire.CheckServiceNode { return &r.Nodes }, seesInstance)
	readableCoordinates  = call.Lists(func(r *wire.IndexedCoordinates) *[]*wire.Coordinate { return &r.Coordinates }, seesCoordinate)
	readableNodeInfos    = call.Shows(hideNodeInfo).And(call.Filters(filterNodeInfo))
)

func seesNode(a *call.Asker, n *wire.Node) bool { return a.May(acl.Node, n.Node, acl.Read) }

func seesCoordinate(a *call.Asker, c *wire.Coordinate) bool { return a.May(acl.Node, c.Node, acl.Read) }

func seesService(a *call.Asker, s *wire.NodeService) bool {
	return a.May(acl.Service, s.Service, acl.Read)
}

// seesCheck reports whether the caller may read a check: its node, and its service if it has one.
func seesCheck(a *call.Asker, c *wire.HealthCheck) bool {
	if !a.May(acl.Node, c.Node, acl.Read) {
		return false
	}
	return c.ServiceName == "" || a.May(acl.Service, c.ServiceName, acl.Read)
}

func seesInstance(a *call.Asker, i wire.CheckServiceNode) bool {
	return i.Node != nil && i.Service != nil && seesNode(a, i.Node) && seesService(a, i.Service)
}

func seesServiceNode(a *call.Asker, n *wire.ServiceNode) bool {
	return a.May(acl.Node, n.Node, acl.Read) && a.May(acl.Service, n.ServiceName, acl.Read)
}

// seesSome returns a condition for call.OnlyIf: the caller may read at least some objects of each of these resources.
func seesSome[Req any](resources ...acl.Resource) func(*call.Asker, *Req) bool {
	return func(a *call.Asker, _ *Req) bool { return a.SeesSome(resources...) }
}

func seesAskedNode(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Node, req.Node, acl.Read)
}

func seesInstancesOf(a *call.Asker, req *wire.ServiceSpecificRequest) bool {
	if req.ServiceName == "" { // a list by address
		return a.SeesSome(acl.Service, acl.Node)
	}
	return a.May(acl.Service, req.ServiceName, acl.Read) && a.SeesSome(acl.Node)
}

// readableInstancesOf returns the filter for the instances that the caller may read.
func readableInstancesOf(a *call.Asker) *state.InstanceFilter {
	readable := state.InstanceFilter{AskAboutAll: a.Observe != nil} // report mode records the decision about each node
	if !a.SeesAll(acl.Service) {
		readable.Service = func(name string) bool { return a.May(acl.Service, name, acl.Read) }
	}
	if !a.SeesAll(acl.Node) {
		readable.Node = func(name string) bool { return a.May(acl.Node, name, acl.Read) }
	}
	return &readable
}

// readableServices is like state.Store.Services, for the instances that the caller may read. hidSome reports whether the list lacks a
// name or a tag for that reason. It is always false with nodeMeta.
func readableServices(
	a *call.Asker, s *state.Store, ws state.WatchSet, nodeMeta map[string]string,
) (idx uint64, services map[string][]string, hidSome bool) {
	readable := readableInstancesOf(a)
	if len(nodeMeta) > 0 {
		idx, services = s.Services(ws, nodeMeta, readable)
		return idx, services, false
	}
	idx, services = s.Services(ws, nil, nil) // the store caches this list
	if readable.Node == nil && readable.Service == nil {
		return idx, services, false
	}
	total := countNamesAndTags(services)
	if readable.Node != nil {
		idx, services = s.Services(nil, nil, readable)
	} else {
		maps.DeleteFunc(services, func(name string, _ []string) bool { return !readable.Service(name) })
	}
	return idx, services, countNamesAndTags(services) < total
}

func countNamesAndTags(services map[string][]string) (n int) {
	for _, tags := range services {
		n += 1 + len(tags)
	}
	return n
}

// hasHiddenInstance reports whether the catalog has an instance that the caller may not read.
func hasHiddenInstance(a *call.Asker, s *state.Store) bool {
	readable := readableInstancesOf(a)
	if readable.Service != nil {
		_, all := s.Services(nil, nil, nil)
		for name := range all {
			if !readable.Service(name) {
				return true
			}
		}
	}
	return readable.Node != nil && s.HasInstanceOn(func(node string) bool { return !readable.Node(node) })
}

// hideOwners removes the owners of an address (the node or the services that have it) that the caller may not read. It always
// returns false, so that the reply does not reveal that the address has a hidden owner.
func hideOwners(a *call.Asker, r *wire.AddressOwners) bool {
	if r.Node != "" && !a.May(acl.Node, r.Node, acl.Read) {
		r.Node = ""
	}
	r.Services, _ = call.Keep(a, r.Services, func(a *call.Asker, name string) bool { return a.May(acl.Service, name, acl.Read) })
	return false
}

func hideNodeInfo(a *call.Asker, r *wire.IndexedNodeDump) (hidSome bool) {
	r.Dump, hidSome = call.Keep(a, r.Dump, func(a *call.Asker, n *wire.NodeInfo) bool { return a.May(acl.Node, n.Node, acl.Read) })
	if a.SeesAll(acl.Service) {
		return hidSome
	}
	dump := make([]*wire.NodeInfo, 0, len(r.Dump))
	for _, n := range r.Dump {
		var hidServices, hidChecks bool
		filtered := *n
		filtered.Services, hidServices = call.Keep(a, n.Services, seesService)
		filtered.Checks, hidChecks = call.Keep(a, n.Checks, seesCheck)
		dump = append(dump, &filtered)
		hidSome = hidSome || hidServices || hidChecks
	}
	r.Dump = dump
	return hidSome
}

func filterNodeInfo(r *wire.IndexedNodeDump, expr string) (err error) {
	r.Dump, err = filter.List(expr, r.Dump)
	return err
}

func mayReadNode(a *call.Asker, req *wire.NodeSpecificRequest) error {
	return a.Require(acl.Node, req.Node, acl.Read)
}

// mayRegister requires service:write for the registered service, for the service that it replaces, and for its checks.
// Any other change by the registration requires node:write.
func mayRegister(a *call.Asker, req *wire.RegisterRequest) error {
	if s := req.Service; s != nil {
		if err := a.Require(acl.Service, s.Service, acl.Write); err != nil {
			return err
		}
		if err := mayChangeService(a, req.Node, s.IDOrName()); err != nil {
			return err
		}
	}
	for _, c := range checksOf(req) {
		// The right for the service in this request, which is checked above, covers its checks. Only a check that is
		// replaced needs a further right.
		if req.Service != nil && wire.SameName(c.ServiceID, req.Service.IDOrName()) {
			if err := mayChangeCheck(a, req.Node, c.IDOrName()); err != nil {
				return err
			}
			continue
		}
		if err := maySetCheck(a, req.Node, c); err != nil {
			return err
		}
	}
	// The node is checked last, so that the refusals above reveal nothing about the stored node.
	hasOnlyNode := req.Service == nil && len(checksOf(req)) == 0
	if changesNode(a, req) || hasOnlyNode {
		return mayWriteNode(a, &wire.Node{ID: req.ID, Node: req.Node})
	}
	return nil
}

// changesNode reports whether a registration creates or changes a node. An agent sends the data of its node with each
// service. While that data is unchanged, the service's token needs no right for the node.
func changesNode(a *call.Asker, req *wire.RegisterRequest) bool {
	_, n := a.State.Node(nil, req.Node)
	if n == nil {
		return true
	}
	if req.SkipNodeUpdate {
		return false
	}
	sameLocality := req.Locality == n.Locality
	if req.Locality != nil && n.Locality != nil {
		sameLocality = *req.Locality == *n.Locality
	}
	return !wire.SameName(req.ID, n.ID) || req.Node != n.Node || req.Address != n.Address || !sameLocality ||
		req.PeerName != n.PeerName || !maps.Equal(req.TaggedAddresses, n.TaggedAddresses) || !maps.Equal(req.NodeMeta, n.Meta)
}

// mayChangeService requires service:write for each service that is registered under the ID.
func mayChangeService(a *call.Asker, node, id string) error {
	var names []string
	for _, s := range a.State.ServicesWithID(node, id) {
		names = append(names, s.Service)
	}
	return a.RequireService(id, names, acl.Write)
}

// mayChangeCheck requires the right for each check that is registered under the ID: service:write for a check of a
// service, and node:write for a check of the node. If there is no such check, the caller must be able to write some
// check.
func mayChangeCheck(a *call.Asker, node, id string) error {
	found := a.State.ChecksWithID(node, id)
	permitted := len(found) > 0 || a.May(acl.Node, node, acl.Write) || a.MaySome(acl.Service, "", acl.Write)
	for _, c := range found {
		permitted = permitted && mayWriteCheckOf(a, node, c.ServiceID) == nil
	}
	if !permitted {
		return a.DenyCheck(id)
	}
	return nil
}

// maySetCheck requires the right for c, and for the check that c replaces. node:write is enough for a new result, if the write then
// stores what asResult returns.
func maySetCheck(a *call.Asker, node string, c *wire.HealthCheck) error {
	if asResult(a, node, c) != nil {
		return a.Require(acl.Node, node, acl.Write) // so that report mode records the permission
	}
	if err := mayChangeCheck(a, node, c.IDOrName()); err != nil {
		return err
	}
	return mayWriteCheckOf(a, node, c.ServiceID)
}

// mayWriteCheckOf requires the right for the checks of a service, or for the checks of the node if serviceID is "".
func mayWriteCheckOf(a *call.Asker, node, serviceID string) error {
	if serviceID != "" {
		return mayChangeService(a, node, serviceID)
	}
	return a.Require(acl.Node, node, acl.Write)
}

// mayDeregister checks the rights for a deregistration. node:write also permits removing a service or a check, so that
// the agent's own token can remove a service whose token is gone.
func mayDeregister(a *call.Asker, req *wire.DeregisterRequest) error {
	hasNodeWrite := a.Permits(acl.Node, req.Node, acl.Write)
	switch {
	case !hasNodeWrite && req.ServiceID != "":
		return mayChangeService(a, req.Node, req.ServiceID)
	case !hasNodeWrite && req.CheckID != "":
		return mayChangeCheck(a, req.Node, req.CheckID)
	}
	return a.Require(acl.Node, req.Node, acl.Write) // unlike Permits, Require is recorded in report mode
}

func mayUpdateCoordinate(a *call.Asker, req *wire.CoordinateUpdateRequest) error {
	return a.Require(acl.Node, req.Node, acl.Write)
}

func filterCoordinates(r *wire.IndexedCoordinates, expr string) (err error) {
	r.Coordinates, err = filter.List(expr, r.Coordinates)
	return err
}
