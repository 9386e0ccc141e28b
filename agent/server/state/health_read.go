package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// NodeChecks returns the checks of a node and of its services.
func (s *Store) NodeChecks(ws WatchSet, node string) (uint64, []*wire.HealthCheck) {
	tx := s.read(ws)
	name := fold(node)
	_, idx := scopeAndIndex(tx, ws, scopeNodeChecks+name, scopeNodesGone)
	return idx, checksOf(tx, byPrefix, name)
}

// ServiceChecks returns the checks of the instances of a service, on nodes that have all
// pairs of nodeMeta. It returns the check of a node only if that has the name of the service.
func (s *Store) ServiceChecks(ws WatchSet, service string, nodeMeta map[string]string) (uint64, []*wire.HealthCheck) {
	tx := s.read(ws)
	name := fold(service)
	_, idx := scopeAndIndex(tx, ws, scopeSvcChecks+name, scopeServicesGone)
	if len(nodeMeta) > 0 {
		idx = max(idx, lastIndex(tx, ws, scopeNodes))
	}
	hasName := func(c *wire.HealthCheck) bool { return namesService(c) && fold(c.ServiceName) == name }
	return idx, checksWithMeta(tx, nodeMeta, hasName, byName, name)
}

// ChecksInState returns the checks with a status, on nodes that have all pairs of nodeMeta.
// The state "any" selects all checks.
func (s *Store) ChecksInState(ws WatchSet, state string, nodeMeta map[string]string) (uint64, []*wire.HealthCheck) {
	tx := s.read(ws)
	var idx uint64
	var checks []*wire.HealthCheck
	inState := func(c *wire.HealthCheck) bool { return state == wire.HealthAny || c.Status == state }
	switch {
	case state == wire.HealthAny:
		idx, checks = lastIndex(tx, ws, scopeChecks), checksWithMeta(tx, nodeMeta, inState, byID)
	case state == wire.HealthPassing:
		idx, checks = lastIndex(tx, ws, scopeStatus+state), checksWithMeta(tx, nodeMeta, inState, byID)
	case statusHasScope(state):
		idx, checks = lastIndex(tx, ws, scopeStatus+state), checksWithMeta(tx, nodeMeta, inState, byStatus, state)
	default: // an unknown status has no scope, so a change of any check wakes the reader
		idx, checks = lastIndex(tx, ws, scopeChecks), checksWithMeta(tx, nodeMeta, inState, byStatus, state)
	}
	if len(nodeMeta) > 0 {
		idx = max(idx, lastIndex(tx, ws, scopeNodes))
	}
	return idx, checks
}

// FailingChecks returns the checks that do not pass.
func (s *Store) FailingChecks(ws WatchSet) (uint64, []*wire.HealthCheck) {
	tx := s.read(ws)
	return lastIndex(tx, ws, scopeStatus+wire.HealthCritical, scopeStatus+wire.HealthWarning),
		append(checksOf(tx, byStatus, wire.HealthCritical), checksOf(tx, byStatus, wire.HealthWarning)...)
}

// checksOf returns the checks that a lookup in a go-memdb index finds. It never returns nil.
func checksOf(tx *memdb.Txn, index string, args ...any) []*wire.HealthCheck {
	return collect(tableChecks.list(tx, index, args...))
}

// checksWithMeta returns the selected checks on nodes that have all pairs of nodeMeta. The lookup must find all selected checks.
func checksWithMeta(
	tx *memdb.Txn, nodeMeta map[string]string, isSelected func(*wire.HealthCheck) bool, index string, args ...any,
) []*wire.HealthCheck {
	if nodes, few := tableChecks.fewNodesWithMeta(tx, nodeMeta, index, args...); few {
		return collect(tableChecks.listOnNodes(tx, nodes, isSelected))
	}
	out := []*wire.HealthCheck{}
	for c := range tableChecks.list(tx, index, args...) {
		if isSelected(c) && (len(nodeMeta) == 0 || wire.HasMeta(tableNodes.get(tx, byID, fold(c.Node)).Meta, nodeMeta)) {
			out = append(out, c)
		}
	}
	return out
}

// HealthIndex returns the index that CheckServiceNodes would return, and adds the same
// channels to ws. It costs one lookup. While the index stays the same, so does the answer
// of CheckServiceNodes.
func (s *Store) HealthIndex(ws WatchSet, service string) uint64 {
	_, idx := scopeAndIndex(s.read(ws), ws, scopeHealth+fold(service), scopeServicesGone)
	return idx
}

// CheckServiceNodes returns the instances of a service that have all the tags, on nodes
// that have all pairs of nodeMeta. They are ordered by node. Each comes with its node, the
// checks of the node, and then its own checks.
//
// The store caches the unfiltered answer until it changes.
func (s *Store) CheckServiceNodes(
	ws WatchSet, service string, tags []string, nodeMeta map[string]string,
) (uint64, []wire.CheckServiceNode) {
	tx := s.read(ws)
	name := fold(service)
	sc, idx := scopeAndIndex(tx, ws, scopeHealth+name, scopeServicesGone)
	if sc == nil {
		return idx, []wire.CheckServiceNode{}
	}
	all := instanceView(tx, sc, name, nodeMeta, withChecks)
	if len(tags) == 0 && len(nodeMeta) == 0 {
		return idx, slices.Clone(all)
	}
	out := []wire.CheckServiceNode{}
	for _, n := range all {
		if wire.HasTags(n.Service.Tags, tags) && wire.HasMeta(n.Node.Meta, nodeMeta) {
			out = append(out, n)
		}
	}
	return idx, out
}

// withChecks returns an instance with its node, the checks of the node (whose service ID is ""), and its own checks.
func withChecks(tx *memdb.Txn, i *Instance) wire.CheckServiceNode {
	node := fold(i.Node)
	checks := slices.AppendSeq(checksOf(tx, byService, node, ""), tableChecks.list(tx, byService, node, fold(i.Service.ID)))
	return wire.CheckServiceNode{Node: nodeOf(tx, i), Service: i.Service, Checks: checks}
}

// ServiceDump returns all instances of all services, each with its node and the checks of
// both.
func (s *Store) ServiceDump(ws WatchSet) (uint64, []wire.CheckServiceNode) {
	return s.dumpServices(ws, func(*wire.NodeService) bool { return true })
}

// ServiceDumpOfKind is like ServiceDump, for the instances of one kind. Ordinary services have the kind "".
func (s *Store) ServiceDumpOfKind(ws WatchSet, kind string) (uint64, []wire.CheckServiceNode) {
	return s.dumpServices(ws, func(svc *wire.NodeService) bool { return svc.Kind == kind })
}

func (s *Store) dumpServices(ws WatchSet, matches func(*wire.NodeService) bool) (uint64, []wire.CheckServiceNode) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeNodes, scopeServices, scopeChecks)
	out := []wire.CheckServiceNode{}
	for i := range tableServices.list(tx, byName) {
		if matches(i.Service) {
			out = append(out, withChecks(tx, i))
		}
	}
	return idx, out
}

// Overview counts the nodes, the instances of each service, and the checks of each name.
// The status of a node or an instance is the worst status among its checks.
func (s *Store) Overview(ws WatchSet) (uint64, *wire.CatalogOverview) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeNodes, scopeServices, scopeChecks)
	// All nodes are counted together under the name "". That summary is returned even if there are no nodes.
	nodes, services, checks := summaries{"": {}}, summaries{}, summaries{}
	for n := range tableNodes.list(tx, byID) {
		nodes.count("", checksOf(tx, byService, fold(n.Node), "")...)
	}
	for i := range tableServices.list(tx, byName) {
		services.count(i.Service.Service, withChecks(tx, i).Checks...)
	}
	for c := range tableChecks.list(tx, byID) {
		checks.count(c.Name, c)
	}
	return idx, &wire.CatalogOverview{Nodes: nodes.sorted(), Services: services.sorted(), Checks: checks.sorted()}
}

// summaries are counts of nodes, instances or checks, by name.
type summaries map[string]wire.HealthSummary

func (s summaries) sorted() []wire.HealthSummary {
	out := slices.AppendSeq([]wire.HealthSummary{}, maps.Values(s))
	slices.SortFunc(out, func(a, b wire.HealthSummary) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// count adds one node, instance or check. Its status is the worst of these checks.
func (s summaries) count(name string, checks ...*wire.HealthCheck) {
	h := s[name]
	h.Name, h.Total = name, h.Total+1
	switch {
	case slices.ContainsFunc(checks, func(c *wire.HealthCheck) bool {
		return c.Status != wire.HealthPassing && c.Status != wire.HealthWarning
	}):
		h.Critical++
	case slices.ContainsFunc(checks, func(c *wire.HealthCheck) bool { return c.Status == wire.HealthWarning }):
		h.Warning++
	default:
		h.Passing++
	}
	s[name] = h
}

// HasOnlySerfHealth reports whether a node has the check serfHealth, and no other check, no service and no session.
func (s *Store) HasOnlySerfHealth(node string) bool {
	_, services := s.NodeServices(nil, node)
	_, checks := s.NodeChecks(nil, node)
	_, sessions := s.NodeSessions(nil, node)
	hasServices := services != nil && len(services.Services) > 0
	return len(checks) == 1 && wire.SameName(checks[0].CheckID, wire.SerfHealth) && !hasServices && len(sessions) == 0
}
