package data

import (
	"maps"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file says what a token must permit for the methods about nodes, services and checks.

// The lists in replies, and who sees an object in each.
var (
	nodeList        = call.Lists(func(r *wire.IndexedNodes) *[]*wire.Node { return &r.Nodes }, seesNode)
	serviceNodeList = call.Lists(func(r *wire.IndexedServiceNodes) *[]*wire.ServiceNode { return &r.ServiceNodes }, seesServiceNode)
	checkList       = call.Lists(func(r *wire.IndexedHealthChecks) *[]*wire.HealthCheck { return &r.HealthChecks }, seesCheck)
	instanceList    = call.Lists(func(r *wire.IndexedCheckServiceNodes) *[]wire.CheckServiceNode { return &r.Nodes }, seesInstance)
	coordinateList  = call.Lists(func(r *wire.IndexedCoordinates) *[]*wire.Coordinate { return &r.Coordinates }, seesCoordinate)
	nodeInfoList    = call.Shows(hideNodeInfo).And(call.Filters(filterNodeInfo))
)

func seesNode(a *call.Asker, n *wire.Node) bool { return a.May(acl.Node, n.Node, acl.Read) }

func seesCoordinate(a *call.Asker, c *wire.Coordinate) bool { return a.May(acl.Node, c.Node, acl.Read) }

func seesService(a *call.Asker, s *wire.NodeService) bool {
	return a.May(acl.Service, s.Service, acl.Read)
}

// seesCheck reports whether the caller may read a check: its node, and its service if it has one.
func seesCheck(a *call.Asker, c *wire.HealthCheck) bool {
	return a.May(acl.Node, c.Node, acl.Read) && (c.ServiceName == "" || a.May(acl.Service, c.ServiceName, acl.Read))
}

func seesInstance(a *call.Asker, i wire.CheckServiceNode) bool {
	return i.Node != nil && i.Service != nil && seesNode(a, i.Node) && seesService(a, i.Service)
}

func seesServiceNode(a *call.Asker, n *wire.ServiceNode) bool {
	return a.May(acl.Node, n.Node, acl.Read) && a.May(acl.Service, n.ServiceName, acl.Read)
}

// seesSome is for call.OnlyIf, and lists of objects that need a right for each of these resources.
func seesSome[Req any](all ...acl.Resource) func(*call.Asker, *Req) bool {
	return func(a *call.Asker, _ *Req) bool { return a.SeesSome(all...) }
}

func seesAskedNode(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Node, req.Node, acl.Read)
}

func seesInstancesOf(a *call.Asker, req *wire.ServiceSpecificRequest) bool {
	if req.ServiceName == "" { // a list by address
		return a.SeesSome(acl.Service, acl.Node)
	}
	return a.Observe != nil || a.May(acl.Service, req.ServiceName, acl.Read) && a.SeesSome(acl.Node)
}

// visible returns the services that have an instance on a node that the caller may read, with the
// tags of these instances. It returns nil if the caller may read all nodes.
func visible(a *call.Asker) map[string][]string {
	if a.SeesAll(acl.Node) {
		return nil
	}
	found := map[string][]string{}
	_, all := instances(a.State, nil, nil)
	for _, i := range all {
		if a.May(acl.Node, i.Node, acl.Read) {
			found[i.ServiceName] = append(found[i.ServiceName], i.ServiceTags...)
		}
	}
	return found
}

func hideServices(a *call.Asker, r *wire.IndexedServices) bool {
	if a.SeesAll(acl.Service, acl.Node) {
		return false
	}
	visible := visible(a)
	shown := make(map[string][]string, len(r.Services))
	hid := false
	for name, tags := range r.Services {
		on, found := visible[name]
		if visible != nil && !found || !a.May(acl.Service, name, acl.Read) {
			hid = true
			continue
		}
		if visible != nil {
			var less bool
			tags, less = call.Keep(a, tags, func(_ *call.Asker, tag string) bool { return slices.Contains(on, tag) })
			hid = hid || less
		}
		shown[name] = tags
	}
	r.Services = shown
	return hid
}

func hideServiceList(a *call.Asker, r *wire.IndexedServiceList) (hid bool) {
	visible := visible(a)
	r.Services, hid = call.Keep(a, r.Services, func(a *call.Asker, s wire.ServiceName) bool {
		_, found := visible[s.Name]
		return (visible == nil || found) && a.May(acl.Service, s.Name, acl.Read)
	})
	return hid
}

// hideOwners does not say that an address belongs to something hidden.
func hideOwners(a *call.Asker, r *wire.AddressOwners) bool {
	if r.Node != "" && !a.May(acl.Node, r.Node, acl.Read) {
		r.Node = ""
	}
	r.Services, _ = call.Keep(a, r.Services, func(a *call.Asker, name string) bool { return a.May(acl.Service, name, acl.Read) })
	return false
}

func hideNodeInfo(a *call.Asker, r *wire.IndexedNodeDump) (hid bool) {
	r.Dump, hid = call.Keep(a, r.Dump, func(a *call.Asker, n *wire.NodeInfo) bool { return a.May(acl.Node, n.Node, acl.Read) })
	if a.SeesAll(acl.Service) {
		return hid
	}
	dump := make([]*wire.NodeInfo, 0, len(r.Dump))
	for _, n := range r.Dump {
		var services, checks bool
		seen := *n
		seen.Services, services = call.Keep(a, n.Services, seesService)
		seen.Checks, checks = call.Keep(a, n.Checks, seesCheck)
		dump = append(dump, &seen)
		hid = hid || services || checks
	}
	r.Dump = dump
	return hid
}

func filterNodeInfo(r *wire.IndexedNodeDump, expr string) (err error) {
	r.Dump, err = filter.List(expr, r.Dump)
	return err
}

func mayReadNode(a *call.Asker, req *wire.NodeSpecificRequest) error {
	return a.Require(acl.Node, req.Node, acl.Read)
}

// mayRegister needs service:write for a service, also for the one that it replaces, and for its
// checks. Everything else that a registration changes needs node:write.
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
		// A check of the service in the same request needs no other right than that.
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
	// Only now: what the caller may not do at all must not depend on the node.
	if changesNode(a, req) || req.Service == nil && len(checksOf(req)) == 0 {
		return mayWriteNode(a, &wire.Node{ID: req.ID, Node: req.Node})
	}
	return nil
}

// changesNode reports whether a registration creates a node or changes it. An agent sends the data
// of its node with each service, which the token of the service need not permit to change.
func changesNode(a *call.Asker, req *wire.RegisterRequest) bool {
	_, n := a.State.Node(nil, req.Node)
	if n == nil {
		return true
	}
	if req.SkipNodeUpdate {
		return false
	}
	sameLocality := req.Locality == n.Locality || req.Locality != nil && n.Locality != nil && *req.Locality == *n.Locality
	return !wire.SameName(req.ID, n.ID) || req.Node != n.Node || req.Address != n.Address || !sameLocality ||
		req.PeerName != n.PeerName || !maps.Equal(req.TaggedAddresses, n.TaggedAddresses) || !maps.Equal(req.NodeMeta, n.Meta)
}

// mayChangeService needs service:write for each service that an ID means.
func mayChangeService(a *call.Asker, node, id string) error {
	var names []string
	for _, s := range a.State.ServicesWithID(node, id) {
		names = append(names, s.Service)
	}
	return a.RequireService(id, names, acl.Write)
}

// mayChangeCheck needs service:write for the checks of a service that an ID means, and node:write for those of the node.
// If there are none, the caller must be able to write some check.
func mayChangeCheck(a *call.Asker, node, id string) error {
	found := a.State.ChecksWithID(node, id)
	may := len(found) > 0 || a.May(acl.Node, node, acl.Write) || a.MaySome(acl.Service, "", acl.Write)
	for _, c := range found {
		may = may && mayWriteCheckOf(a, node, c.ServiceID) == nil
	}
	if !may {
		return a.DenyCheck(id)
	}
	return nil
}

// maySetCheck needs the right for a check, and for the one that it replaces.
func maySetCheck(a *call.Asker, node string, c *wire.HealthCheck) error {
	if err := mayChangeCheck(a, node, c.IDOrName()); err != nil {
		return err
	}
	return mayWriteCheckOf(a, node, c.ServiceID)
}

// mayWriteCheckOf needs the right for the checks of a service, or for those of the node if serviceID is "".
func mayWriteCheckOf(a *call.Asker, node, serviceID string) error {
	if serviceID != "" {
		return mayChangeService(a, node, serviceID)
	}
	return a.Require(acl.Node, node, acl.Write)
}

// mayDeregister also permits to remove a service or a check with node:write, so that the agent's own
// token can remove a service whose token is gone.
func mayDeregister(a *call.Asker, req *wire.DeregisterRequest) error {
	switch {
	case a.Rules().Allow(acl.Node, req.Node, acl.Write):
	case req.ServiceID != "":
		return mayChangeService(a, req.Node, req.ServiceID)
	case req.CheckID != "":
		return mayChangeCheck(a, req.Node, req.CheckID)
	}
	return a.Require(acl.Node, req.Node, acl.Write) // report mode sees it
}

func mayUpdateCoordinate(a *call.Asker, req *wire.CoordinateUpdateRequest) error {
	return a.Require(acl.Node, req.Node, acl.Write)
}

func filterCoordinates(r *wire.IndexedCoordinates, expr string) (err error) {
	r.Coordinates, err = filter.List(expr, r.Coordinates)
	return err
}
