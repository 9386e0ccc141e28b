package data

import (
	"maps"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file says what a token must permit for the methods about nodes, services and checks.

// keep returns the items that sees permits, and whether it has left any out. It does not change
// the list, which may be shared.
func keep[T any](items []T, sees func(T) bool) ([]T, bool) {
	i := slices.IndexFunc(items, func(v T) bool { return !sees(v) })
	if i < 0 {
		return items, false
	}
	kept := append(make([]T, 0, len(items)-1), items[:i]...)
	for _, v := range items[i+1:] {
		if sees(v) {
			kept = append(kept, v)
		}
	}
	return kept, true
}

// seesCheck reports whether the caller may read a check: its node, and its service if it has one.
func seesCheck(a *call.Asker) func(*wire.HealthCheck) bool {
	return func(c *wire.HealthCheck) bool {
		return a.May(acl.Node, c.Node, acl.Read) && (c.ServiceName == "" || a.May(acl.Service, c.ServiceName, acl.Read))
	}
}

func seesService(a *call.Asker) func(*wire.NodeService) bool {
	return func(s *wire.NodeService) bool { return a.May(acl.Service, s.Service, acl.Read) }
}

func seesInstance(a *call.Asker) func(wire.CheckServiceNode) bool {
	return func(i wire.CheckServiceNode) bool {
		return i.Node != nil && i.Service != nil && a.May(acl.Node, i.Node.Node, acl.Read) && seesService(a)(i.Service)
	}
}

func hideNodes(a *call.Asker, r *wire.IndexedNodes) (hid bool) {
	r.Nodes, hid = keep(r.Nodes, func(n *wire.Node) bool { return a.May(acl.Node, n.Node, acl.Read) })
	return hid
}

// visible returns the services that have an instance on a node that the caller may read, with the
// tags of these instances. It returns nil if the caller may read all nodes.
func visible(a *call.Asker) map[string][]string {
	if a.SeesAll(acl.Node) {
		return nil
	}
	found := map[string][]string{}
	_, all, err := instances(a.State, nil, nil)
	if err != nil {
		return found
	}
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
	kept := make(map[string][]string, len(r.Services))
	hid := false
	for name, tags := range r.Services {
		on, any := visible[name]
		if visible != nil && !any || !a.May(acl.Service, name, acl.Read) {
			hid = true
			continue
		}
		if visible != nil {
			var less bool
			tags, less = keep(tags, func(tag string) bool { return slices.Contains(on, tag) })
			hid = hid || less
		}
		kept[name] = tags
	}
	r.Services = kept
	return hid
}

func hideServiceList(a *call.Asker, r *wire.IndexedServiceList) (hid bool) {
	visible := visible(a)
	r.Services, hid = keep(r.Services, func(s wire.ServiceName) bool {
		_, any := visible[s.Name]
		return (visible == nil || any) && a.May(acl.Service, s.Name, acl.Read)
	})
	return hid
}

func hideServiceNodes(a *call.Asker, r *wire.IndexedServiceNodes) (hid bool) {
	r.ServiceNodes, hid = keep(r.ServiceNodes, func(n *wire.ServiceNode) bool {
		return a.May(acl.Node, n.Node, acl.Read) && a.May(acl.Service, n.ServiceName, acl.Read)
	})
	return hid
}

// hideOwners does not say that an address belongs to something hidden.
func hideOwners(a *call.Asker, r *wire.AddressOwners) bool {
	if r.Node != "" && !a.May(acl.Node, r.Node, acl.Read) {
		r.Node = ""
	}
	r.Services, _ = keep(r.Services, func(name string) bool { return a.May(acl.Service, name, acl.Read) })
	return false
}

func hideNodeServices(a *call.Asker, r *wire.IndexedNodeServices) bool {
	if a.SeesAll(acl.Service) {
		return false
	}
	n := r.NodeServices
	services := maps.Clone(n.Services)
	maps.DeleteFunc(services, func(_ string, s *wire.NodeService) bool { return !seesService(a)(s) })
	r.NodeServices = &wire.NodeServices{Node: n.Node, Services: services}
	return len(services) < len(n.Services)
}

func hideChecks(a *call.Asker, r *wire.IndexedHealthChecks) (hid bool) {
	r.HealthChecks, hid = keep(r.HealthChecks, seesCheck(a))
	return hid
}

func hideInstances(a *call.Asker, r *wire.IndexedCheckServiceNodes) (hid bool) {
	r.Nodes, hid = keep(r.Nodes, seesInstance(a))
	return hid
}

func hideNodeInfo(a *call.Asker, r *wire.IndexedNodeDump) (hid bool) {
	r.Dump, hid = keep(r.Dump, func(n *wire.NodeInfo) bool { return a.May(acl.Node, n.Node, acl.Read) })
	if a.SeesAll(acl.Service) {
		return hid
	}
	dump := make([]*wire.NodeInfo, 0, len(r.Dump))
	for _, n := range r.Dump {
		var services, checks bool
		seen := *n
		seen.Services, services = keep(n.Services, seesService(a))
		seen.Checks, checks = keep(n.Checks, seesCheck(a))
		dump = append(dump, &seen)
		hid = hid || services || checks
	}
	r.Dump = dump
	return hid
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
		if err := mayChangeService(a, req.Node, completed(s).ID); err != nil {
			return err
		}
	}
	for _, c := range checksOf(req) {
		// A check of the service in the same request needs no other right than that.
		if req.Service != nil && wire.SameName(c.ServiceID, completed(req.Service).ID) {
			if err := mayChangeCheck(a, req.Node, completedCheck(c, req.Node).CheckID); err != nil {
				return err
			}
			continue
		}
		if err := maySetCheck(a, req.Node, completedCheck(c, req.Node)); err != nil {
			return err
		}
	}
	// Only now: what the caller may not do at all must not depend on the node.
	if changesNode(a, req) || req.Service == nil && len(checksOf(req)) == 0 {
		if err := mayWriteNode(a, &wire.Node{ID: req.ID, Node: req.Node}); err != nil {
			return err
		}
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
	if err := mayChangeCheck(a, node, c.CheckID); err != nil {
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

func hideCoordinates(a *call.Asker, r *wire.IndexedCoordinates) (hid bool) {
	r.Coordinates, hid = keep(r.Coordinates, func(c *wire.Coordinate) bool { return a.May(acl.Node, c.Node, acl.Read) })
	return hid
}
