package state

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// This file reads the catalog. A scope is a part of the store with its own index for blocking queries, such as one service.
// A read that can block watches the scopes that cover its answer, and returns their highest index. A node or a service
// that does not exist has no scope, so the read returns the index of the last deletion instead (scopeNodesGone or
// scopeServicesGone). Answers that are expensive to compute are cached in their scope: see cachedView.

// Nodes returns the nodes that have all key-value pairs of meta, ordered by name.
func (s *Store) Nodes(ws WatchSet, meta map[string]string) (uint64, []*wire.Node) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeNodes)
	if len(meta) == 0 {
		return idx, collect(tableNodes.list(tx, byID))
	}
	nodes, _ := nodesWithMeta(tx, meta, nil)
	return idx, nodes
}

// objectsPerNode is about how many objects a read can test for the metadata of their nodes in the time that it needs to list
// the objects of one node.
const objectsPerNode = 4

// nodesWithMeta returns the nodes that have all pairs of meta, ordered by name. meta must not be empty. The cost follows the number of
// nodes with the rarest pair.
//
// objects, which may be nil, are those among which the caller wants to select by node. If it is cheaper to test each of them,
// nodesWithMeta gives up as soon as it knows that, and returns false.
func nodesWithMeta(tx *memdb.Txn, meta map[string]string, objects memdb.ResultIterator) (nodes []*wire.Node, ok bool) {
	var lists []memdb.ResultIterator
	for k, v := range meta {
		lists = append(lists, lookUp(tx, scopeNodes, byMeta, k, v))
	}
	found := make([][]*wire.Node, len(lists))
	for { // go-memdb cannot count, so all lists are read in step until the shortest ends
		for i, list := range lists {
			n, more := list.Next().(*wire.Node)
			if !more {
				return append([]*wire.Node{}, found[i]...), true
			}
			if wire.HasMeta(n.Meta, meta) {
				found[i] = append(found[i], n)
			}
		}
		for i := 0; objects != nil && i < objectsPerNode; i++ {
			if objects.Next() == nil {
				return nil, false
			}
		}
	}
}

// fewNodesWithMeta is like nodesWithMeta, for a read that selects among the objects that a lookup finds. meta may be empty.
func (t table[T]) fewNodesWithMeta(tx *memdb.Txn, meta map[string]string, index string, args ...any) (nodes []*wire.Node, ok bool) {
	if len(meta) == 0 {
		return nil, false
	}
	return nodesWithMeta(tx, meta, lookUp(tx, string(t), index, args...))
}

// Node returns the node with this name, or nil if there is none.
func (s *Store) Node(ws WatchSet, name string) (uint64, *wire.Node) {
	tx := s.read(ws)
	n := tableNodes.watch(tx, ws, byID, fold(name))
	if n == nil {
		return lastIndex(tx, nil, scopeNodesGone), nil
	}
	return n.ModifyIndex, n
}

// NodesBelow returns the names of the nodes that are below name in DNS: those that end in a dot followed by name.
func (s *Store) NodesBelow(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for n := range tableNodes.list(s.read(nil), byReversedName+"_prefix", reversed("."+fold(name))) {
			if !yield(n.Node) {
				return
			}
		}
	}
}

// Instances returns the instances of a service.
func (s *Store) Instances(service string) iter.Seq[*Instance] {
	return tableServices.list(s.read(nil), byName, fold(service))
}

// HasInstanceOn reports whether there is an instance on a node for whose name selects returns true.
func (s *Store) HasInstanceOn(selects func(node string) bool) bool {
	tx := s.read(nil)
	for n := range tableNodes.list(tx, byID) {
		if selects(n.Node) && tableServices.get(tx, byPrefix, fold(n.Node)) != nil {
			return true
		}
	}
	return false
}

// AddressOwners returns the name of the node that has the address. If there is none, it
// returns the names of the services that have the address, each once.
func (s *Store) AddressOwners(ws WatchSet, addr netip.Addr) (idx uint64, node string, services []string) {
	tx := s.read(ws)
	idx = lastIndex(tx, ws, scopeNodes, scopeServices)
	text := addr.Unmap().WithZone("").String()
	if n := tableNodes.get(tx, byAddress, text); n != nil {
		return idx, n.Node, nil
	}
	for i := range tableServices.list(tx, byAddress, text) {
		if !slices.Contains(services, i.Service.Service) {
			services = append(services, i.Service.Service)
		}
	}
	return idx, "", services
}

// InstanceFilter selects instances. Its functions are called in the order of the fields, each only if the instance has passed so far.
// A nil function passes all.
type InstanceFilter struct {
	Service, Node func(name string) bool
	Matches       func(*wire.ServiceNode) bool // must not keep its argument
	// ByNameAndTags means that Matches reads only ServiceName and ServiceTags, so its result holds for all instances with the same.
	ByNameAndTags bool
	// AskAboutAll has the functions called also for instances that cannot change the result.
	AskAboutAll bool
}

// Services returns the names of the services on nodes that have all pairs of nodeMeta. Each name has the tags of its instances,
// sorted and without duplicates. If filter is not nil, only the instances that it selects count.
//
// The index and the watches cover the names and the tags of instances. A filter that reads more needs those of CatalogIndex too.
func (s *Store) Services(ws WatchSet, nodeMeta map[string]string, filter *InstanceFilter) (uint64, map[string][]string) {
	tx := s.read(ws)
	sc := tableIndex.watch(tx, ws, byID, scopeNames)
	switch {
	case sc == nil:
		return 0, map[string][]string{}
	case len(nodeMeta) > 0:
		return max(sc.Index, lastIndex(tx, ws, scopeNodes)), services(tx, nodeMeta, filter)
	case filter != nil:
		return sc.Index, services(tx, nil, filter)
	}
	return sc.Index, maps.Clone(cachedView(sc, func() map[string][]string { return services(tx, nil, nil) }))
}

// services computes the result of Store.Services.
func services(tx *memdb.Txn, nodeMeta map[string]string, filter *InstanceFilter) map[string][]string {
	list := serviceList{tx: tx, nodeMeta: nodeMeta, tags: map[string][]string{}}
	if filter != nil {
		list.filter = *filter
	}
	if nodes, few := tableNodes.fewNodesWithMeta(tx, nodeMeta, byID); few {
		for i := range tableServices.listOnNodes(tx, nodes, func(*Instance) bool { return true }) {
			list.offer(i)
		}
	} else {
		skimInstances(tx, func(i *Instance) bool { return list.offer(i) && !list.filter.AskAboutAll })
	}
	for name, tags := range list.tags {
		slices.Sort(tags)
		if distinct := slices.Compact(tags); len(distinct) < len(tags) {
			list.tags[name] = slices.Clone(distinct)
		}
	}
	return list.tags
}

// skimInstances calls visit for all instances. If visit returns true, the remaining instances with the same name and tags are
// skipped, at the cost of one lookup.
func skimInstances(tx *memdb.Txn, visit func(*Instance) (skipAlike bool)) {
	var settled *wire.NodeService
	it := lookUp(tx, scopeServices, byTags)
	for raw := it.Next(); raw != nil; raw = it.Next() {
		i := raw.(*Instance)
		if settled == nil || settled.Service != i.Service.Service || !slices.Equal(settled.Tags, i.Service.Tags) {
			if settled = nil; visit(i) {
				settled = i.Service
			}
			continue
		}
		var err error
		if it, err = tx.LowerBound(scopeServices, byTags, keyAfterAll(string(tagsKey(i)))); err != nil {
			panic("state: read services by tags: " + err.Error())
		}
	}
}

// serviceList collects the result of Store.Services.
type serviceList struct {
	tx       *memdb.Txn
	nodeMeta map[string]string
	filter   InstanceFilter
	argument wire.ServiceNode // for filter.Matches
	tags     map[string][]string
}

// noNode stands in for the node of an instance where nothing reads it.
var noNode wire.Node

// offer adds an instance if it is selected. It returns true if further instances with the same name and tags would change nothing.
func (l *serviceList) offer(i *Instance) (settled bool) {
	name := i.Service.Service
	if l.filter.Service != nil && !l.filter.Service(name) {
		return true
	}
	if l.filter.Node != nil && !l.filter.Node(i.Node) {
		return false
	}
	node := &noNode
	if len(l.nodeMeta) > 0 || l.filter.Matches != nil && !l.filter.ByNameAndTags {
		node = nodeOf(l.tx, i)
	}
	if !wire.HasMeta(node.Meta, l.nodeMeta) {
		return false
	}
	if l.filter.Matches != nil {
		if l.argument = serviceNode(node, i.Service); !l.filter.Matches(&l.argument) {
			return l.filter.ByNameAndTags
		}
	}
	tags, isListed := l.tags[name]
	if !isListed {
		tags = []string{}
	}
	l.tags[name] = append(tags, i.Service.Tags...)
	return true
}

func nodeOf(tx *memdb.Txn, i *Instance) *wire.Node { return tableNodes.get(tx, byID, fold(i.Node)) }

// instanceView returns the results of build for the instances of a service, ordered by node. The caller must not change the list,
// which is cached in sc. The list may leave out instances on nodes that lack a pair of nodeMeta.
func instanceView[T any](tx *memdb.Txn, sc *scope, name string, nodeMeta map[string]string, build func(*memdb.Txn, *Instance) T) []T {
	buildAll := func(instances iter.Seq[*Instance]) (out []T) {
		for i := range instances {
			out = append(out, build(tx, i))
		}
		return out
	}
	if nodes, few := tableServices.fewNodesWithMeta(tx, nodeMeta, byName, name); few {
		return buildAll(tableServices.listOnNodes(tx, nodes, func(i *Instance) bool { return fold(i.Service.Service) == name }))
	}
	return cachedView(sc, func() []T { return buildAll(tableServices.list(tx, byName, name)) })
}

// cachedView returns the result of compute, and caches it in sc for later reads. compute must read from the transaction in
// which sc was found. One change may wake many readers, so only one of them computes the result, and the rest wait.
func cachedView[T any](sc *scope, compute func() T) T {
	if v, ok := sc.view.Load().(T); ok {
		return v
	}
	sc.computing.Lock()
	defer sc.computing.Unlock()
	if v, ok := sc.view.Load().(T); ok {
		return v
	}
	v := compute()
	sc.view.Store(v)
	return v
}

// ServiceNodes returns the instances of a service that have all the tags, on nodes that
// have all pairs of nodeMeta. They are ordered by node.
func (s *Store) ServiceNodes(ws WatchSet, service string, tags []string, nodeMeta map[string]string) (uint64, []*wire.ServiceNode) {
	tx := s.read(ws)
	name := fold(service)
	sc, idx := scopeAndIndex(tx, ws, scopeCatalog+name, scopeServicesGone)
	if sc == nil {
		return idx, []*wire.ServiceNode{}
	}
	all := instanceView(tx, sc, name, nodeMeta, withNode)
	if len(tags) == 0 && len(nodeMeta) == 0 {
		return idx, slices.Clone(all)
	}
	out := []*wire.ServiceNode{}
	for _, n := range all {
		if wire.HasTags(n.ServiceTags, tags) && wire.HasMeta(n.NodeMeta, nodeMeta) {
			out = append(out, n)
		}
	}
	return idx, out
}

// ServiceNodesAt returns the instances whose service address is spelled like address, on nodes that have all pairs of nodeMeta. They
// are ordered by service, and then by node.
func (s *Store) ServiceNodesAt(ws WatchSet, address string, nodeMeta map[string]string) (uint64, []*wire.ServiceNode) {
	tx := s.read(ws)
	candidates := tableServices.list(tx, byID)
	if ip, err := netip.ParseAddr(address); err == nil {
		candidates = tableServices.list(tx, byAddress, ip.Unmap().WithZone("").String())
	}
	out := []*wire.ServiceNode{}
	for i := range candidates {
		if i.Service.Address == address && wire.HasMeta(nodeOf(tx, i).Meta, nodeMeta) {
			out = append(out, withNode(tx, i))
		}
	}
	slices.SortStableFunc(out, func(a, b *wire.ServiceNode) int { return strings.Compare(fold(a.ServiceName), fold(b.ServiceName)) })
	return lastIndex(tx, ws, scopeNodes, scopeServices), out
}

func withNode(tx *memdb.Txn, i *Instance) *wire.ServiceNode {
	return new(serviceNode(nodeOf(tx, i), i.Service))
}

// serviceNode combines an instance and its node into one object. It has the indexes of the
// instance.
func serviceNode(n *wire.Node, svc *wire.NodeService) wire.ServiceNode {
	meta := svc.Meta
	if meta == nil {
		meta = noMeta
	}
	return wire.ServiceNode{
		ID: n.ID, Node: n.Node, Address: n.Address, Datacenter: n.Datacenter, TaggedAddresses: n.TaggedAddresses,
		NodeMeta: n.Meta, ServiceKind: svc.Kind, ServiceID: svc.ID, ServiceName: svc.Service, ServiceTags: svc.Tags,
		ServiceAddress: svc.Address, ServiceTaggedAddresses: svc.TaggedAddresses, ServiceWeights: svc.WeightsOrDefault(),
		ServiceMeta: meta, ServicePort: svc.Port, ServiceSocketPath: svc.SocketPath,
		ServiceEnableTagOverride: svc.EnableTagOverride, ServiceLocality: svc.Locality, PeerName: svc.PeerName,
		ServiceProxy: svc.Proxy, ServiceConnect: svc.Connect, ServicePorts: svc.Ports,
		RaftIndex: svc.RaftIndex,
	}
}

// noMeta is the metadata of all instances that have none, because Consul's client agents would show nil as null. It
// must not be modified.
var noMeta = map[string]string{}

// NodeByID returns the node with an ID, or nil if there is none.
func (s *Store) NodeByID(ws WatchSet, id string) *wire.Node {
	return tableNodes.watch(s.read(ws), ws, byUUID, fold(id))
}

// NodeByIDAt is like NodeByID, and also returns the index of the last change of any node. A blocking query needs that index if it finds
// no node, because a node can lose its ID without being deleted.
func (s *Store) NodeByIDAt(ws WatchSet, id string) (uint64, *wire.Node) {
	tx := s.read(ws)
	return lastIndex(tx, nil, scopeNodes), tableNodes.watch(tx, ws, byUUID, fold(id))
}

// ServicesWithID returns the services of a node whose ID equals id, ignoring case. There can be several if a cluster of
// format 1 has registered IDs that differ only in case.
func (s *Store) ServicesWithID(node, id string) (found []*wire.NodeService) {
	for i := range tableServices.list(s.read(nil), byPrefix, fold(node), fold(id)) {
		found = append(found, i.Service)
	}
	return found
}

// ChecksWithID is like ServicesWithID, for checks.
func (s *Store) ChecksWithID(node, id string) []*wire.HealthCheck {
	return slices.Collect(tableChecks.list(s.read(nil), byPrefix, fold(node), fold(id)))
}

// NodeServices returns a node and its services, or nil if there is no such node.
func (s *Store) NodeServices(ws WatchSet, node string) (uint64, *wire.NodeServices) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := scopeAndIndex(tx, ws, scopeNode+name, scopeNodesGone)
	n := tableNodes.get(tx, byID, name)
	if n == nil {
		return idx, nil
	}
	out := &wire.NodeServices{Node: n, Services: map[string]*wire.NodeService{}}
	for i := range tableServices.list(tx, byPrefix, name) {
		out.Services[i.Service.ID] = i.Service
	}
	return idx, out
}

// NodeInfo returns a list of one node with its services and checks. The list is empty if
// there is no such node.
func (s *Store) NodeInfo(ws WatchSet, node string) (uint64, []*wire.NodeInfo) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := scopeAndIndex(tx, ws, scopeNode+name, scopeNodesGone)
	n := tableNodes.get(tx, byID, name)
	if n == nil {
		return idx, []*wire.NodeInfo{}
	}
	return max(idx, lastIndex(tx, ws, scopeNodeChecks+name)), []*wire.NodeInfo{nodeInfo(tx, n)}
}

// OldestOfNode returns the lowest CreateIndex of a node, its services and its checks, or 0 if there is no such node.
func (s *Store) OldestOfNode(ws WatchSet, node string) uint64 {
	_, n := s.Node(ws, node)
	if n == nil {
		return 0
	}
	oldest, info := n.CreateIndex, nodeInfo(s.read(nil), n)
	for _, svc := range info.Services {
		oldest = min(oldest, svc.CreateIndex)
	}
	for _, c := range info.Checks {
		oldest = min(oldest, c.CreateIndex)
	}
	return max(oldest, 1) // a snapshot of an old release of Consul has no indexes of nodes
}

// NodeDump returns all nodes with their services and checks.
func (s *Store) NodeDump(ws WatchSet) (uint64, []*wire.NodeInfo) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeNodes, scopeServices, scopeChecks)
	out := []*wire.NodeInfo{}
	for n := range tableNodes.list(tx, byID) {
		out = append(out, nodeInfo(tx, n))
	}
	return idx, out
}

func nodeInfo(tx *memdb.Txn, n *wire.Node) *wire.NodeInfo {
	info := &wire.NodeInfo{
		ID: n.ID, Node: n.Node, Partition: n.Partition, PeerName: n.PeerName, Address: n.Address,
		TaggedAddresses: n.TaggedAddresses, Meta: n.Meta, Services: []*wire.NodeService{},
		Checks: checksOf(tx, byPrefix, fold(n.Node)),
	}
	for i := range tableServices.list(tx, byPrefix, fold(n.Node)) {
		info.Services = append(info.Services, i.Service)
	}
	return info
}

// meshKinds are the kinds of services that a usage report always lists, even with 0
// instances.
var meshKinds = []string{
	"api-gateway", "connect-native", "connect-proxy", "inference-gateway", "ingress-gateway", "mesh-gateway", "terminating-gateway",
}

// CatalogIndex returns the index of the last change of the nodes and services.
func (s *Store) CatalogIndex(ws WatchSet) uint64 {
	return lastIndex(s.read(ws), ws, scopeNodes, scopeServices)
}

// Usage counts nodes and services.
func (s *Store) Usage(ws WatchSet) (uint64, wire.ServiceUsage) {
	tx := s.read(ws)
	u := wire.ServiceUsage{ConnectServiceInstances: map[string]int{}}
	for _, k := range meshKinds {
		u.ConnectServiceInstances[k] = 0
	}
	for range tableNodes.list(tx, byID) {
		u.Nodes++
	}
	prev := "" // the instances come ordered by service, so each change of the name is a new service
	for i := range tableServices.list(tx, byName) {
		if name := fold(i.Service.Service); u.ServiceInstances == 0 || name != prev {
			u.Services++
			prev = name
		}
		u.ServiceInstances++
		if i.Service.Native() {
			u.ConnectServiceInstances["connect-native"]++
		}
		if i.Service.Kind != "" {
			u.ConnectServiceInstances[i.Service.Kind]++
		} else if i.Service.Service != wire.ConsulService {
			u.BillableServiceInstances++
		}
	}
	return lastIndex(tx, ws, scopeNodes, scopeServices), u
}
