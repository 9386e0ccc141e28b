package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// This file writes the catalog: nodes, services and checks. Each write touches the scopes of the blocking queries whose answers it
// may change (write.go lists the scopes). The methods of the type format2 are the normal rules, which are Consul's. They are
// called through w.rules, because log entries of format 1 follow the rules in format1.go instead.

// EnsureRegistration registers a node, and optionally a service and checks on it. Both the name and the ID identify a
// node. If the ID is known under another name, the node is renamed, and everything that was registered under the old
// name is deleted. If the name belongs to another node that is alive, EnsureRegistration returns ErrNameTaken.
func (w *Write) EnsureRegistration(idx uint64, r *wire.RegisterRequest) error {
	node, svc := r.Node, r.Service
	if node == "" {
		return errors.New("Must provide node")
	}
	// First validate the whole request, and fill in the defaults on copies of its service and its checks.
	if svc != nil {
		svc = new(*svc)
		if err := w.rules.completeService(svc); err != nil {
			return err
		}
	}
	checks := append(make([]*wire.HealthCheck, 0, len(r.Checks)+1), r.Checks...)
	if r.Check != nil {
		checks = append(checks, r.Check)
	}
	for i, c := range checks {
		if c == nil {
			return errors.New("Must provide a check ID or name")
		}
		if c.Node != "" && fold(c.Node) != fold(node) {
			return fmt.Errorf("check %q is of node %q, not %q", c.CheckID, c.Node, node)
		}
		checks[i] = new(*c)
		if err := completeCheck(checks[i]); err != nil {
			return err
		}
		serviceInRequest := svc != nil && w.rules.sameID(svc.ID, c.ServiceID)
		if c.ServiceID != "" && !serviceInRequest && w.service(node, c.ServiceID) == nil {
			return wire.ErrMissingService
		}
	}
	cur := w.node(node)
	if cur == nil || !r.SkipNodeUpdate {
		if err := w.rules.checkNodeName(cur, r.ID); err != nil {
			return err
		}
		// Nothing below can fail, so a registration is never written in part.
		cur = w.rules.ensureNode(idx, &wire.Node{
			ID: r.ID, Node: node, Address: r.Address, Datacenter: r.Datacenter, TaggedAddresses: r.TaggedAddresses,
			Meta: r.NodeMeta, Locality: r.Locality, PeerName: r.PeerName,
		})
	}
	if svc != nil {
		w.rules.ensureService(idx, cur, svc)
	}
	for _, c := range checks {
		w.rules.ensureCheck(idx, cur, c, r.ExactChecks)
	}
	return nil
}

// completeServiceID gives a service without an ID its name as the ID. It refuses a service without a name.
func completeServiceID(svc *wire.NodeService) error {
	if svc.Service == "" {
		return errors.New("Must provide service name (Service.Service) when service ID is provided")
	}
	svc.ID = cmp.Or(svc.ID, svc.Service)
	return nil
}

// completeService sets the default values of optional fields. While the cluster may roll back to Consul, it also checks the metadata.
func (w format2) completeService(svc *wire.NodeService) error {
	if err := completeServiceID(svc); err != nil {
		return err
	}
	if svc.Weights == nil || svc.Weights.Passing < 1 || svc.Weights.Warning < 0 {
		svc.Weights = &wire.Weights{Passing: 1, Warning: 1}
	}
	svc.MeshSettings = svc.MeshSettings.Normal()
	if mayRollBack(w.Txn) {
		return checkMeta(svc.Meta)
	}
	return nil
}

// checkMeta refuses the metadata that Consul servers refuse. Otherwise the servers of a mixed cluster would reach
// different states.
func checkMeta(meta map[string]string) error {
	if len(meta) > 64 {
		return errors.New("the metadata of a service can have at most 64 pairs")
	}
	for k, v := range meta {
		switch {
		case k == "" || len(k) > 128 || strings.IndexFunc(k, invalidInMetaKey) >= 0:
			return fmt.Errorf("the key %.128q in the metadata of a service must have 1 to 128 of the characters a-z, A-Z, 0-9, _ and -", k)
		case strings.HasPrefix(k, "consul-"):
			return fmt.Errorf("the key %q in the metadata of a service begins with consul-, which is reserved", k)
		case len(v) > 512:
			return fmt.Errorf("the value of %q in the metadata of a service has more than 512 bytes", k)
		}
	}
	return nil
}

func invalidInMetaKey(r rune) bool {
	switch {
	case r == '_', r == '-', '0' <= r && r <= '9', 'a' <= r && r <= 'z', 'A' <= r && r <= 'Z':
		return false
	}
	return true
}

func completeCheck(c *wire.HealthCheck) error {
	c.CheckID, c.Status = cmp.Or(c.CheckID, c.Name), cmp.Or(c.Status, wire.HealthCritical)
	if c.CheckID == "" {
		return errors.New("Must provide a check ID or name")
	}
	return nil
}

// sameID compares the IDs of two services, checks or sessions.
func (format2) sameID(a, b string) bool { return a == b || fold(a) == fold(b) }

func (w *Write) node(name string) *wire.Node   { return tableNodes.get(w.Txn, byID, fold(name)) }
func (w *Write) nodeByID(id string) *wire.Node { return tableNodes.get(w.Txn, byUUID, fold(id)) }

// service returns a service of a node, or nil. The first lookup ignores the case of the ID. Under the rules of format 1, IDs are
// case-sensitive, so a second lookup with the exact ID may be needed.
func (w *Write) service(node, id string) *wire.NodeService {
	instance := tableServices.get(w.Txn, byPrefix, fold(node), fold(id))
	if instance != nil && !w.rules.sameID(instance.Service.ID, id) {
		instance = tableServices.get(w.Txn, byID, fold(node), fold(id), id)
	}
	if instance == nil {
		return nil
	}
	return instance.Service
}

// check is like service, for a check.
func (w *Write) check(node, id string) *wire.HealthCheck {
	c := tableChecks.get(w.Txn, byPrefix, fold(node), fold(id))
	if c != nil && !w.rules.sameID(c.CheckID, id) {
		return tableChecks.get(w.Txn, byID, fold(node), fold(id), id)
	}
	return c
}

// ErrNameTaken means that a node cannot have a name because another node has it, and is alive.
var ErrNameTaken = errors.New("another node has this name, and is alive")

// checkNodeName returns an error if a node with this ID cannot take the name of cur, which may be nil. The name is taken only if the
// two nodes have different IDs, and cur is alive: it has a serfHealth check that is not critical.
func (w format2) checkNodeName(cur *wire.Node, id string) error {
	if cur == nil || id == "" || cur.ID == "" || fold(cur.ID) == fold(id) {
		return nil
	}
	if c := w.check(cur.Node, wire.SerfHealth); c == nil || c.Status == wire.HealthCritical {
		return nil
	}
	return fmt.Errorf("%w: %s (ID %.64s, address %s)", ErrNameTaken, cur.Node, cur.ID, cur.Address)
}

// ensureNode writes n and returns the node that is in the store afterwards. A renamed node keeps its CreateIndex. The
// caller must have called checkNodeName. The store takes ownership of n.
func (w format2) ensureNode(idx uint64, n *wire.Node) *wire.Node {
	createIndex := w.deleteOldName(idx, n)
	cur := w.node(n.Node)
	if cur != nil && sameNode(cur, n) {
		return cur
	}
	return w.putNode(idx, cmp.Or(createIndex, indexesOf(cur).CreateIndex), n)
}

// deleteOldName deletes the node that has the ID of n and another name. It returns the CreateIndex of that node, or 0 if there is
// no such node.
func (w *Write) deleteOldName(idx uint64, n *wire.Node) uint64 {
	old := w.nodeByID(n.ID)
	if old == nil || fold(old.Node) == fold(n.Node) {
		return 0
	}
	w.deleteNode(idx, old)
	return old.CreateIndex
}

func (w *Write) putNode(idx, createIndex uint64, n *wire.Node) *wire.Node {
	setRaftIndexes(&n.RaftIndex, createIndex, idx)
	tableNodes.insert(w, n)
	name := fold(n.Node)
	w.touch(idx, scopeNodes, scopeNode+name)
	w.touchServicesOf(idx, name, scopeCatalog, scopeHealth)
	return n
}

// touchServicesOf touches, for each service on the node, the scopes with these prefixes.
func (w *Write) touchServicesOf(idx uint64, node string, scopePrefixes ...string) {
	for instance := range tableServices.list(w.Txn, byPrefix, node) {
		for _, prefix := range scopePrefixes {
			w.touch(idx, prefix+fold(instance.Service.Service))
		}
	}
}

// ensureService writes svc and returns the service that is in the store afterwards. The store takes ownership of svc.
// The checks of the service are not updated: they keep its previous name and tags.
func (w format2) ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService {
	cur := w.service(node.Node, svc.ID)
	if cur != nil && sameService(cur, svc) {
		return cur
	}
	w.putService(idx, node, cur, svc)
	return svc
}

// putService replaces cur, which is nil for a new service, by svc.
func (w *Write) putService(idx uint64, node *wire.Node, cur, svc *wire.NodeService) {
	if cur != nil && cur.ID != svc.ID { // the IDs differ only in case
		tableServices.remove(w, &Instance{node.Node, cur})
	}
	setRaftIndexes(&svc.RaftIndex, indexesOf(cur).CreateIndex, idx)
	tableServices.insert(w, &Instance{node.Node, svc})
	w.touch(idx, scopeServices, scopeNode+fold(node.Node), scopeCatalog+fold(svc.Service), scopeHealth+fold(svc.Service))
	if cur == nil || cur.Service != svc.Service || !slices.Equal(cur.Tags, svc.Tags) {
		w.touch(idx, scopeNames)
	}
	if cur != nil && fold(cur.Service) != fold(svc.Service) {
		w.updateScopesAfterRemoval(idx, cur.Service)
	}
}

// updateScopesAfterRemoval updates the scopes of a service that has lost an instance.
func (w *Write) updateScopesAfterRemoval(idx uint64, service string) {
	name := fold(service)
	if tableServices.get(w.Txn, byName, name) != nil {
		w.touch(idx, scopeCatalog+name, scopeHealth+name)
		return
	}
	// That was the last instance, so the scopes of the service are deleted. If the instance was renamed, its checks still have the old
	// name, and the scope of those checks stays.
	w.deleteScopes(scopeCatalog+name, scopeHealth+name)
	w.touch(idx, scopeServicesGone)
	if !w.rules.keepsChecksScopeOfOldName() || !w.hasChecks(name) {
		w.deleteScopes(scopeSvcChecks + name)
	}
}

// keepsChecksScopeOfOldName matters after the last instance of a service "a" is renamed to "b". The checks of the instance still have
// the ServiceName "a", so a query for the checks of "a" still finds them. The result says whether the scope of that query is kept
// until no check has the old name.
func (format2) keepsChecksScopeOfOldName() bool { return true }

// hasChecks reports whether any check carries this service name. After a service is renamed, its checks keep the old
// name until they are written again.
func (w *Write) hasChecks(service string) bool {
	return tableChecks.get(w.Txn, byName, service) != nil
}

// ensureCheck writes c and returns the check that is in the store afterwards. If c is
// critical, the sessions that depend on it end. The service of c must exist. The store
// takes ownership of c.
//
// Consul keeps ServiceName and ServiceTags of a check without a service, and tells empty lists in the definition from none. Entries
// that earlier builds have stored do neither. The difference shows in ModifyIndex, and so decides whether a later cas succeeds. Consul's rule applies
// if the log entry asks for it with exact, and as long as Consul may apply the same log.
func (w format2) ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck, exact bool) *wire.HealthCheck {
	same := identicalCheck
	if followsConsul := exact || mayRollBack(w.Txn); !followsConsul {
		same = sameCheck
		c.ServiceName, c.ServiceTags = "", nil
	}
	w.attachCheck(node, c)
	cur := w.check(node.Node, c.CheckID)
	if cur == nil || !same(cur, c) {
		c.Since = w.failingSince(cur, c)
		return w.putCheck(idx, cur, c)
	}
	// The check is unchanged. Usually, no session depends on a critical check. But a check of the type "session" may be critical and
	// still have dependent sessions (see session.go). Writing the check again ends them.
	if c.Status == wire.HealthCritical {
		w.endSessionsOf(idx, cur)
	}
	return cur
}

// attachCheck sets the fields of c that come from its node and its service.
func (w *Write) attachCheck(node *wire.Node, c *wire.HealthCheck) {
	c.Node = node.Node
	if c.ServiceID != "" {
		svc := w.service(node.Node, c.ServiceID)
		c.ServiceName, c.ServiceTags = svc.Service, svc.Tags
	}
}

// putCheck replaces cur, which is nil for a new check, by c.
func (w *Write) putCheck(idx uint64, cur, c *wire.HealthCheck) *wire.HealthCheck {
	if cur != nil && cur.CheckID != c.CheckID { // the IDs differ only in case
		tableChecks.remove(w, cur)
	}
	tableChecks.put(w, idx, cur, c)
	if cur != nil {
		w.touchCheck(idx, cur)
	}
	w.touchCheck(idx, c)
	if c.Status == wire.HealthCritical {
		w.endSessionsOf(idx, c)
	}
	return c
}

// failingSince returns the value for the field Since of c: the time at which the check got its current status, or "" if the check
// passes or the log entry has no time. c replaces cur, which may be nil.
func (w *Write) failingSince(cur, c *wire.HealthCheck) string {
	switch {
	case c.Status == wire.HealthPassing || w.store.entryTime.IsZero():
		return ""
	case cur != nil && cur.Status == c.Status:
		return cur.Since
	}
	return w.store.entryTime.UTC().Format(time.RFC3339)
}

// touchCheck touches every scope that c is part of.
func (w *Write) touchCheck(idx uint64, c *wire.HealthCheck) {
	node := fold(c.Node)
	w.touch(idx, scopeChecks, scopeNodeChecks+node)
	if statusHasScope(c.Status) {
		w.touch(idx, scopeStatus+c.Status)
	}
	if c.ServiceID == "" { // a check of the node counts for the health of all its services
		w.touchServicesOf(idx, node, scopeHealth)
	}
	if !namesService(c) {
		return
	}
	// c counts for the health of its instance under the current name. In format 1, a rename updates the checks at once.
	if svc := w.service(node, c.ServiceID); svc != nil && svc.Service != c.ServiceName && w.rules.keepsChecksScopeOfOldName() {
		w.touch(idx, scopeHealth+fold(svc.Service))
	}
	// If the service was renamed, c may carry the old name, which may have no instance left. The scope for the checks of that name
	// then exists as long as any check carries the name.
	name := fold(c.ServiceName)
	switch {
	case tableServices.get(w.Txn, byName, name) != nil:
		w.touch(idx, scopeSvcChecks+name, scopeHealth+name)
	case !w.rules.keepsChecksScopeOfOldName(): // in format 1, the scope was deleted with the last instance
	case w.hasChecks(name):
		w.touch(idx, scopeSvcChecks+name)
	default:
		w.deleteScopes(scopeSvcChecks + name)
		w.touch(idx, scopeServicesGone)
	}
}

// namesService reports whether c is listed among the checks of a service. The check of a node is, if it has a ServiceName.
func namesService(c *wire.HealthCheck) bool { return c.ServiceID != "" || c.ServiceName != "" }

// statusHasScope reports whether there is a scope for the checks with this status. Only the
// known values have one, so that a client cannot fill the store with scopes.
func statusHasScope(status string) bool {
	switch status {
	case wire.HealthPassing, wire.HealthWarning, wire.HealthCritical, wire.HealthMaint:
		return true
	}
	return false
}

// Deregister deletes a service with its checks, a check, or a node with its services, checks and coordinates. The sessions
// that depend on them end. Deregister does nothing if there is no such thing.
func (w *Write) Deregister(idx uint64, r *wire.DeregisterRequest) {
	switch {
	case r.ServiceID != "":
		if svc := w.service(r.Node, r.ServiceID); svc != nil {
			w.deleteService(idx, r.Node, svc)
		}
	case r.CheckID != "":
		if c := w.check(r.Node, r.CheckID); c != nil {
			w.deleteCheck(idx, c)
		}
	default:
		if n := w.node(r.Node); n != nil {
			w.deleteNode(idx, n)
		}
	}
}

func (w *Write) deleteNode(idx uint64, n *wire.Node) {
	name := fold(n.Node)
	for i := range tableServices.list(w.Txn, byPrefix, name) {
		w.deleteService(idx, name, i.Service)
	}
	for c := range tableChecks.list(w.Txn, byPrefix, name) {
		w.deleteCheck(idx, c)
	}
	for c := range tableCoordinates.list(w.Txn, byPrefix, name) {
		tableCoordinates.delete(w, idx, c)
	}
	for sess := range tableSessions.list(w.Txn, byNode, name) {
		w.endSession(idx, sess)
	}
	tableNodes.remove(w, n)
	w.touch(idx, scopeNodes, scopeNodesGone)
	w.deleteScopes(scopeNode+name, scopeNodeChecks+name, scopeNodeSessions+name)
}

// checksOf returns the checks of a service.
func (w *Write) checksOf(node, serviceID string) []*wire.HealthCheck {
	all := checksOf(w.Txn, byService, fold(node), fold(serviceID))
	return slices.DeleteFunc(all, func(c *wire.HealthCheck) bool { return !w.rules.sameID(c.ServiceID, serviceID) })
}

func (w *Write) deleteService(idx uint64, node string, svc *wire.NodeService) {
	for _, c := range w.checksOf(node, svc.ID) {
		w.deleteCheck(idx, c)
	}
	tableServices.remove(w, &Instance{node, svc})
	w.touch(idx, scopeServices, scopeNames, scopeNode+fold(node))
	w.updateScopesAfterRemoval(idx, svc.Service)
}

func (w *Write) deleteCheck(idx uint64, c *wire.HealthCheck) {
	tableChecks.remove(w, c)
	w.touchCheck(idx, c)
	w.endSessionsOf(idx, c)
}
