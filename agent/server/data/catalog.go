package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/text/uuidtext"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

func (e *API) catalogMethods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodCatalogRegister, call.InHandler, checkRegister, e.register),
		call.Routed(e.calls, wire.MethodCatalogDeregister, call.InHandler, checkDeregister, e.deregister),
		call.Routed(e.calls, wire.MethodCatalogSetCheckResult, call.InHandler, checkResultRequest, e.setCheckResult),
		call.Unary(e.calls, wire.MethodCatalogListDatacenters, call.Free, e.listDatacenters),
		call.Read(e.calls, wire.MethodCatalogListNodes,
			call.OnlyIf(seesSome[wire.DCSpecificRequest](acl.Node), readableNodes).Within(nodesScope), nil, e.listNodes),
		// These two handlers check the rights, because the rights apply to instances, which the replies do not have.
		call.ReadAs(e.calls, wire.MethodCatalogListServices, call.InHandler.Within(catalogScope), nil, e.listServices),
		call.ReadAs(e.calls, wire.MethodCatalogServiceList, call.InHandler.Within(catalogScope), nil, e.serviceList),
		call.Read(e.calls, wire.MethodCatalogServiceNodes,
			call.OnlyIf(seesInstancesOf, readableServiceNodes).Within(instancesScope), requireServiceNameOrAddress, e.serviceNodes),
		call.Read(e.calls, wire.MethodCatalogAddressOwners, call.Shows(hideOwners), nil, e.addressOwners),
		// The handler checks the rights, because a caller who may not see the node may still see the nodes that are its subdomains.
		call.ReadAs(e.calls, wire.MethodCatalogNodeServices, call.InHandler.Within(nodeServicesScope), requireNodeName, e.nodeServices),
		call.ReadAs(e.calls, wire.MethodCatalogNodeServiceList, call.InHandler.Within(nodeServicesScope), requireNodeName, e.nodeServiceList),
	}
}

// Errors of validation. Clients match some of the texts. They name the fields of the
// request.
var (
	errNoNode        = errors.New("Must provide node")
	errNoAddress     = errors.New("Must provide address if SkipNodeUpdate is not set")
	errNotAnAddress  = errors.New("Must provide an IP address")
	errNoService     = errors.New("Must provide service name")
	errNoServiceName = errors.New("Must provide service name (Service.Service) when service ID is provided")
	errNoCheck       = errors.New("Must provide check name or ID (Check.CheckID)")
)

// required returns errIfEmpty if the value of a field is empty.
func required(value string, errIfEmpty error) error {
	if value == "" {
		return errIfEmpty
	}
	return nil
}

func requireNodeName(req *wire.NodeSpecificRequest) error { return required(req.Node, errNoNode) }

func requireServiceName(req *wire.ServiceSpecificRequest) error {
	return cmp.Or(required(req.ServiceName, errNoService), refusePeering(req.SamenessGroup))
}

func requireServiceNameOrAddress(req *wire.ServiceSpecificRequest) error {
	return cmp.Or(required(cmp.Or(req.ServiceName, req.ServiceAddress), errNoService), refusePeering(req.SamenessGroup))
}

// refusePeering returns an error if a request names a peer (of cluster peering) or a sameness group. The catalog cannot store the
// objects of a peer, so such a write would change the local object with the same name.
func refusePeering(name string) error {
	if name != "" {
		return wire.ErrNoPeering
	}
	return nil
}

// checkPlainName returns an error if a name contains control characters.
func checkPlainName(field, name string) error {
	if !wire.PlainName(name) {
		return fmt.Errorf("Invalid %s: it must not contain control characters", field)
	}
	return nil
}

// checkNodeUpdate validates the fields of a node that a request writes.
func checkNodeUpdate(id, node, address string) error {
	if node != "" && address == "" {
		return errNoAddress
	}
	return checkNode(id, node)
}

// checkNode validates the ID and the name of a node.
func checkNode(id, node string) error {
	if node == "" {
		return errNoNode
	}
	if id != "" {
		if err := uuidtext.Check(id); err != nil {
			return fmt.Errorf("Bad node ID: %w", err)
		}
	}
	return checkPlainName("Node", node)
}

func checkService(s *wire.NodeService) error {
	if s.Service == "" {
		return errNoServiceName
	}
	if addr, err := netip.ParseAddr(s.Address); err == nil && addr.IsUnspecified() {
		return fmt.Errorf("Invalid service address: nobody can connect to %s", addr)
	}
	return errors.Join(checkPlainName("Service.Service", s.Service), checkPlainName("Service.ID", s.ID),
		s.MeshSettings.Check(), refusePeering(s.PeerName))
}

// checkHealthCheck validates a check that is registered for node.
func checkHealthCheck(c *wire.HealthCheck, node string) error {
	switch {
	case c.CheckID == "" && c.Name == "":
		return errNoCheck
	case c.Node != "" && !wire.SameName(c.Node, node):
		return fmt.Errorf("check %q is of node %q, and is registered for node %q", c.IDOrName(), c.Node, node)
	}
	serviceErr := checkPlainName("Check.ServiceID", c.ServiceID)
	if c.ServiceID == "" { // only then is ServiceName stored as it is sent
		serviceErr = checkPlainName("Check.ServiceName", c.ServiceName)
	}
	return errors.Join(checkPlainName("Check.CheckID", c.IDOrName()), serviceErr, refusePeering(c.PeerName))
}

func checkRegister(req *wire.RegisterRequest) error {
	nodeErr := checkNodeUpdate(req.ID, req.Node, req.Address)
	if req.SkipNodeUpdate {
		nodeErr = checkNode(req.ID, req.Node)
	}
	if err := cmp.Or(nodeErr, refusePeering(req.PeerName)); err != nil {
		return err
	}
	if req.Service != nil {
		if err := checkService(req.Service); err != nil {
			return err
		}
	}
	for _, c := range checksOf(req) {
		if err := checkHealthCheck(c, req.Node); err != nil {
			return err
		}
	}
	return nil
}

// checksOf returns the checks in both fields of a registration, Checks and Check, in a new list.
func checksOf(req *wire.RegisterRequest) []*wire.HealthCheck {
	all := slices.Concat(req.Checks, []*wire.HealthCheck{req.Check})
	return slices.DeleteFunc(all, func(c *wire.HealthCheck) bool { return c == nil })
}

// completedService returns a copy of s in which the optional fields have their default values.
func completedService(s *wire.NodeService) *wire.NodeService {
	out := *s
	// As in Consul, weights that do not fit into an SRV record count as unset. The state store replaces weights that are too low.
	if w := s.Weights; w != nil && max(w.Passing, w.Warning) > math.MaxUint16 {
		out.Weights = nil
	}
	out.ID, out.Weights = s.IDOrName(), new(out.WeightsOrDefault())
	return &out
}

// completedCheck is like completedService, for a check of node.
func completedCheck(c *wire.HealthCheck, node string) *wire.HealthCheck {
	out := *c
	out.CheckID = c.IDOrName()
	out.Node = cmp.Or(c.Node, node)
	out.Status = cmp.Or(c.Status, wire.HealthCritical)
	out.Type = cmp.Or(c.Type, c.Definition.Kind())
	return &out
}

func (e *API) serversTakeExactChecks() bool { return members.TakeExactChecks(e.cfg.ServerMembers()) }

func (e *API) register(ctx context.Context, original *wire.RegisterRequest, _ *wire.Empty) error {
	ctx, a, release, err := e.beginCatalogWrite(ctx, original)
	if err != nil {
		return err
	}
	defer release()
	if err := mayRegister(a, original); err != nil {
		return err
	}
	if err := checkRegisterLimits(a.State, original); err != nil {
		return err
	}
	return e.commitRegistration(ctx, a, original)
}

// commitRegistration writes a registration that the caller may make.
func (e *API) commitRegistration(ctx context.Context, a *call.Asker, original *wire.RegisterRequest) error {
	req := *original // a copy, because the caller may use its request again
	req.Datacenter = e.cfg.Datacenter
	if req.Service != nil {
		req.Service = completedService(req.Service)
	}
	req.Check, req.Checks = nil, checksOf(original)
	for i, c := range req.Checks {
		req.Checks[i] = completedCheck(cmp.Or(asResult(a, req.Node, c), c), req.Node)
	}
	req.ExactChecks = len(req.Checks) > 0 && e.serversTakeExactChecks()
	_, err := e.calls.WriteAs(ctx, fsm.Register, &req, "raft apply failed")
	return err
}

func checkDeregister(req *wire.DeregisterRequest) error {
	return cmp.Or(required(req.Node, errNoNode), refusePeering(req.PeerName))
}

func (e *API) deregister(ctx context.Context, req *wire.DeregisterRequest, _ *wire.Empty) error {
	ctx, a, release, err := e.beginCatalogWrite(ctx, req)
	if err != nil {
		return err
	}
	defer release()
	if err := mayDeregister(a, req); err != nil {
		return err
	}
	_, err = e.write(ctx, fsm.Deregister, req, "raft apply failed")
	return err
}

func (e *API) listNodes(s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedNodes) (uint64, error) {
	idx, nodes := s.Nodes(ws, req.NodeMetaFilters)
	reply.Nodes = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, nodes, func(n *wire.Node) string { return n.Node }))
	return idx, nil
}

func (e *API) listServices(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedServices,
) (uint64, error) {
	if !a.SeesSome(acl.Service, acl.Node) {
		reply.Services, reply.SeesNothing = map[string][]string{}, true
		return 0, filter.Validate[*wire.ServiceNode](req.Filter)
	}
	var idx uint64
	var hidSome bool
	var err error
	if req.Filter == "" {
		idx, reply.Services, hidSome = readableServices(a, s, ws, req.NodeMetaFilters)
	} else {
		idx, reply.Services, err = matchingServices(a, s, ws, req)
		hidSome = !req.HasConditions() && hasHiddenInstance(a, s)
	}
	// If the request selects nodes by their metadata (HasConditions), this flag would let the caller guess the metadata of hidden nodes.
	reply.ResultsFilteredByACLs = hidSome && !req.HasConditions()
	return idx, err
}

// matchingServices lists the services whose instances match the filter of the request, with the tags of these instances.
func matchingServices(a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest) (uint64, map[string][]string, error) {
	matches, fields, err := filter.MatcherWithFields[*wire.ServiceNode](req.Filter)
	if err != nil {
		return 0, nil, err
	}
	selection := readableInstancesOf(a) // the store calls Matches after the ACL check: see call.Filters
	selection.Matches = func(n *wire.ServiceNode) (ok bool) {
		if err == nil {
			ok, err = matches(n)
		}
		return ok
	}
	selection.ByNameAndTags = !slices.ContainsFunc(fields, func(f string) bool { return f != "ServiceName" && f != "ServiceTags" })
	catalogIndex := s.CatalogIndex(ws)
	idx, services := s.Services(ws, req.NodeMetaFilters, selection)
	return max(idx, catalogIndex), services, err
}

// serviceList is like listServices, without tags and without a filter.
func (e *API) serviceList(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedServiceList,
) (uint64, error) {
	reply.Services = []wire.ServiceName{}
	if !a.SeesSome(acl.Service, acl.Node) {
		reply.SeesNothing = true
		return 0, nil
	}
	idx, services, hidSome := readableServices(a, s, ws, req.NodeMetaFilters)
	for _, name := range slices.Sorted(maps.Keys(services)) {
		reply.Services = append(reply.Services, wire.ServiceName{Name: name})
	}
	if hidSome { // a hidden tag does not count here
		_, all := s.Services(nil, nil, nil)
		reply.ResultsFilteredByACLs = len(services) < len(all)
	}
	return idx, nil
}

func (e *API) serviceNodes(
	s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.IndexedServiceNodes,
) (uint64, error) {
	var idx uint64
	var nodes []*wire.ServiceNode
	if req.ServiceAddress != "" { // as in Consul, the name and the tags are ignored then
		idx, nodes = s.ServiceNodesAt(ws, req.ServiceAddress, req.NodeMetaFilters)
	} else {
		idx, nodes = s.ServiceNodes(ws, req.ServiceName, tagsOf(req), req.NodeMetaFilters)
	}
	switch {
	case req.Ingress: // there are no gateways
		nodes = nil
	case req.Connect:
		nodes = slices.DeleteFunc(nodes, func(n *wire.ServiceNode) bool { return !n.ServiceConnect.IsNative() })
	}
	reply.ServiceNodes = orEmpty(nearestFirst(s, e.cfg.Datacenter, req.Source, nodes, func(n *wire.ServiceNode) string { return n.Node }))
	countServiceQuery(req, len(nodes))
	return idx, nil
}

// addressOwners finds the node or the services that have an address. Agents need it to
// answer reverse DNS queries.
func (e *API) addressOwners(
	s *state.Store, ws state.WatchSet, req *wire.ServiceSpecificRequest, reply *wire.AddressOwners,
) (idx uint64, err error) {
	addr, err := netip.ParseAddr(req.ServiceAddress)
	if err != nil {
		return 0, errNotAnAddress
	}
	idx, reply.Node, reply.Services = s.AddressOwners(ws, addr)
	return idx, nil
}

// tagsOf returns the tags that an instance must have. Old agents of Consul send one tag at most, in
// ServiceTag.
func tagsOf(req *wire.ServiceSpecificRequest) []string {
	switch {
	case !req.TagFilter, req.Connect: // as in Consul, a request for the mesh ignores tags
		return nil
	case len(req.ServiceTags) == 0 && req.ServiceTag != "":
		return []string{req.ServiceTag}
	}
	return req.ServiceTags
}

// nodeName returns the name of the node that a request gives by its name or its ID. A name wins over an ID. An ID is not
// resolved if the caller may not read that node. unresolvedAt is the index for an ID that is not resolved, and otherwise 0.
func nodeName(a *call.Asker, s *state.Store, ws state.WatchSet, nameOrID string) (name string, unresolvedAt uint64) {
	if !uuidtext.Valid(nameOrID) {
		return nameOrID, 0
	}
	if _, nodeWithName := s.Node(ws, nameOrID); nodeWithName != nil {
		return nameOrID, 0
	}
	idx, n := s.NodeByIDAt(ws, nameOrID)
	if n == nil || !a.May(acl.Node, n.Node, acl.Read) {
		return nameOrID, idx
	}
	return n.Node, 0
}

// maxBelow limits the names in IndexedNodeServices.Below. The caller needs only one name, but may lack the right to see
// some of them.
const maxBelow = 16

// readableNodesBelow returns the names of nodes that are subdomains of parent, and that the caller may read. It looks only at the first
// maxBelow such nodes.
func readableNodesBelow(a *call.Asker, s *state.Store, parent string) []string {
	var names []string
	for name := range s.NodesBelow(parent) {
		names = append(names, name)
		if len(names) == maxBelow {
			break
		}
	}
	readable, _ := call.Keep(a, names, func(a *call.Asker, name string) bool { return a.May(acl.Node, name, acl.Read) })
	return readable
}

// readNode returns a node with its services, or without them if nodeOnly is set. It returns nil if there is no such node.
func readNode(s *state.Store, ws state.WatchSet, name string, nodeOnly bool) (uint64, *wire.NodeServices) {
	if !nodeOnly {
		return s.NodeServices(ws, name)
	}
	idx, node := s.Node(ws, name)
	if node == nil {
		return idx, nil
	}
	return idx, &wire.NodeServices{Node: node}
}

// nodeServices replies with a node and those of its services that the caller may see. A node that the caller may not read is
// treated as missing. For a missing node, reply.Below lists some nodes whose names are subdomains of the name: the node "a.b" is
// below "b". DNS needs them, because it must not answer NXDOMAIN for a name that has subdomains.
func (e *API) nodeServices(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedNodeServices,
) (uint64, error) {
	name, unresolvedAt := nodeName(a, s, ws, req.Node)
	reply.SeesNothing = !a.May(acl.Node, name, acl.Read)
	if reply.SeesNothing {
		name = "" // no node has this name, so the reply is that for a missing node
	}
	idx, ns := readNode(s, ws, name, req.NodeOnly)
	if ns == nil {
		reply.Below = readableNodesBelow(a, s, req.Node)
		return max(idx, unresolvedAt), cmp.Or(filter.Validate[*wire.NodeService](req.Filter), call.ErrNothing)
	}
	services := ns.Services
	if !a.SeesAll(acl.Service) {
		services = maps.Clone(services)
		maps.DeleteFunc(services, func(_ string, s *wire.NodeService) bool { return !seesService(a, s) })
		reply.ResultsFilteredByACLs = len(services) < len(ns.Services)
	}
	services, err := filter.Map(req.Filter, services) // filter after the ACL check: see call.Filters
	reply.NodeServices = &wire.NodeServices{Node: ns.Node, Services: services}
	return idx, err
}

func (e *API) nodeServiceList(
	a *call.Asker, s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedNodeServiceList,
) (uint64, error) {
	var found wire.IndexedNodeServices
	idx, err := e.nodeServices(a, s, ws, req, &found)
	reply.QueryMeta = found.QueryMeta
	if err != nil {
		return idx, err
	}
	services := slices.SortedFunc(maps.Values(found.NodeServices.Services), func(a, b *wire.NodeService) int { return cmp.Compare(a.ID, b.ID) })
	reply.NodeServices = wire.NodeServiceList{Node: found.NodeServices.Node, Services: services}
	return idx, nil
}

// countServiceQuery counts a read of a service in the catalog. The service name is not part of the metric, because
// callers could create any number of metrics that way.
func countServiceQuery(req *wire.ServiceSpecificRequest, found int) {
	metrics.IncrCounter([]string{"catalog", "service", "query"}, 1)
	switch tags := tagsOf(req); {
	case len(tags) == 1:
		metrics.IncrCounter([]string{"catalog", "service", "query-tag"}, 1)
		fallthrough // a query with one tag counts in both metrics
	case len(tags) > 1:
		metrics.IncrCounter([]string{"catalog", "service", "query-tags"}, 1)
	}
	if found == 0 {
		metrics.IncrCounter([]string{"catalog", "service", "not-found"}, 1)
	}
}
