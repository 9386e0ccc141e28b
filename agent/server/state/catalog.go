package state

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// EnsureRegistration registers a node, and optionally a service and checks on it. Both the
// name and the ID identify a node. If the ID is known under another name, the node is
// renamed, and everything that was registered under the old name is deleted. A node that is alive
// keeps its name: ErrNameTaken.
func (s *Store) EnsureRegistration(idx uint64, r *wire.RegisterRequest) error {
	return s.Write(func(w *Write) error { return w.EnsureRegistration(idx, r) })
}

// EnsureRegistration is Store.EnsureRegistration as part of w.
func (w *Write) EnsureRegistration(idx uint64, r *wire.RegisterRequest) error {
	node, svc := r.Node, r.Service
	if node == "" {
		return errors.New("Must provide node")
	}
	if svc != nil {
		copied := *svc
		svc = &copied
		if err := w.complete(svc); err != nil {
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
		copied := *c
		checks[i] = &copied
		if err := completeCheck(&copied); err != nil {
			return err
		}
		if id := copied.ServiceID; id != "" && (svc == nil || !w.sameID(svc.ID, id)) && w.instance(node, id) == nil {
			return wire.ErrMissingService
		}
	}
	cur := w.node(node)
	if cur == nil || !r.SkipNodeUpdate {
		if err := w.nameIsFree(cur, r.ID); err != nil {
			return err
		}
	}
	// Nothing below can fail, so a registration is never written in part.
	if cur == nil || !r.SkipNodeUpdate {
		cur = w.ensureNode(idx, &wire.Node{
			ID: r.ID, Node: node, Address: r.Address, Datacenter: r.Datacenter, TaggedAddresses: r.TaggedAddresses,
			Meta: r.NodeMeta, Locality: r.Locality, PeerName: r.PeerName,
		})
	}
	if svc != nil {
		w.ensureService(idx, cur, svc)
	}
	for _, c := range checks {
		w.ensureCheck(idx, cur, c)
	}
	return nil
}

// completeService sets the default values of optional fields.
func completeService(svc *wire.NodeService) error {
	if svc.Service == "" {
		return errors.New("Must provide service name (Service.Service) when service ID is provided")
	}
	if svc.ID == "" {
		svc.ID = svc.Service
	}
	return nil
}

// complete is completeService with the rules of w.
func (w *Write) complete(svc *wire.NodeService) error {
	if err := completeService(svc); err != nil || w.format1 {
		return err
	}
	if svc.Weights == nil || svc.Weights.Passing < 1 || svc.Weights.Warning < 0 {
		svc.Weights = &wire.Weights{Passing: 1, Warning: 1}
	}
	svc.MeshSettings = svc.MeshSettings.Normal()
	if mayGoBack(w.Txn) {
		return checkMeta(svc.Meta)
	}
	return nil
}

// checkMeta refuses metadata that Consul's servers refuse: they would have another state otherwise.
func checkMeta(meta map[string]string) error {
	if len(meta) > 64 {
		return errors.New("the metadata of a service can have at most 64 pairs")
	}
	for k, v := range meta {
		switch {
		case k == "" || len(k) > 128 || strings.IndexFunc(k, notInMeta) >= 0:
			return fmt.Errorf("the key %.128q in the metadata of a service must have 1 to 128 of the characters a-z, A-Z, 0-9, _ and -", k)
		case strings.HasPrefix(k, "consul-"):
			return fmt.Errorf("the key %q in the metadata of a service begins with consul-, which is reserved", k)
		case len(v) > 512:
			return fmt.Errorf("the value of %q in the metadata of a service has more than 512 bytes", k)
		}
	}
	return nil
}

func notInMeta(r rune) bool {
	return r != '_' && r != '-' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
}

func completeCheck(c *wire.HealthCheck) error {
	if c.CheckID == "" {
		c.CheckID = c.Name
	}
	if c.CheckID == "" {
		return errors.New("Must provide a check ID or name")
	}
	if c.Status == "" {
		c.Status = wire.HealthCritical
	}
	return nil
}

// sameID compares the IDs of services. By the rules of format 1, their case counts.
func (w *Write) sameID(a, b string) bool { return a == b || !w.format1 && fold(a) == fold(b) }

func (w *Write) node(name string) *wire.Node {
	return get[wire.Node](w.Txn, tableNodes, byID, fold(name))
}

func (w *Write) nodeByID(id string) *wire.Node {
	return get[wire.Node](w.Txn, tableNodes, byUUID, fold(id))
}

// instance returns a service of a node, or nil. By the rules of format 1, the case of its ID counts.
func (w *Write) instance(node, id string) *instance {
	if w.format1 {
		return get[instance](w.Txn, tableServices, byID, fold(node), fold(id), id)
	}
	return get[instance](w.Txn, tableServices, byPrefix, fold(node), fold(id))
}

// check is like instance, for a check.
func (w *Write) check(node, id string) *wire.HealthCheck {
	if w.format1 {
		return get[wire.HealthCheck](w.Txn, tableChecks, byID, fold(node), fold(id), id)
	}
	return get[wire.HealthCheck](w.Txn, tableChecks, byPrefix, fold(node), fold(id))
}

// ErrNameTaken means that a node cannot have a name because another node has it, and is alive.
var ErrNameTaken = errors.New("another node has this name, and is alive")

// nameIsFree returns an error if a node with this ID cannot take the name of cur, which may be nil.
func (w *Write) nameIsFree(cur *wire.Node, id string) error {
	if w.format1 || cur == nil || id == "" || cur.ID == "" || fold(cur.ID) == fold(id) {
		return nil
	}
	if c := w.check(cur.Node, wire.SerfHealth); c == nil || c.Status == wire.HealthCritical {
		return nil
	}
	return fmt.Errorf("%w: %s (ID %.64s, address %s)", ErrNameTaken, cur.Node, cur.ID, cur.Address)
}

// ensureNode writes n and returns the node that is in the store afterwards. A node that gets another name
// keeps its CreateIndex. The caller has asked nameIsFree. The store takes ownership of n.
func (w *Write) ensureNode(idx uint64, n *wire.Node) *wire.Node {
	var created uint64
	if n.ID != "" {
		if old := w.nodeByID(n.ID); old != nil && fold(old.Node) != fold(n.Node) {
			created = old.CreateIndex
			w.deleteNode(idx, old)
		}
	}
	if cur := w.node(n.Node); cur != nil {
		if n.ID == "" && w.format1 {
			n.ID = cur.ID
		}
		if w.sameNode(cur, n) {
			return cur
		}
		if created == 0 || w.format1 {
			created = cur.CreateIndex
		}
	}
	stamp(&n.RaftIndex, created, idx)
	w.insert(tableNodes, n)
	name := fold(n.Node)
	w.touch(idx, scopeNodes, scopeNode+name)
	w.touchServicesOf(idx, name, scopeCatalog, scopeHealth)
	return n
}

// touchServicesOf touches, for each service on the node, the scopes with these prefixes.
func (w *Write) touchServicesOf(idx uint64, node string, scopes ...string) {
	for i := range list[instance](w.Txn, tableServices, byPrefix, node) {
		for _, k := range scopes {
			w.touch(idx, k+fold(i.svc.Service))
		}
	}
}

// ensureService writes svc and returns the service that is in the store afterwards. The
// store takes ownership of svc.
func (w *Write) ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService {
	cur := w.instance(node.Node, svc.ID)
	var created uint64
	if cur != nil {
		if w.sameService(cur.svc, svc) {
			return cur.svc
		}
		created = cur.svc.CreateIndex
		if cur.svc.ID != svc.ID { // the case of its letters is new
			w.remove(tableServices, cur)
		}
	}
	stamp(&svc.RaftIndex, created, idx)
	w.insert(tableServices, &instance{node.Node, svc})
	w.touch(idx, scopeServices, scopeNode+fold(node.Node), scopeCatalog+fold(svc.Service), scopeHealth+fold(svc.Service))
	if cur == nil {
		w.touch(idx, scopeNames)
		return svc
	}
	if cur.svc.Service == svc.Service && slices.Equal(cur.svc.Tags, svc.Tags) {
		return svc
	}
	w.touch(idx, scopeNames)
	if fold(cur.svc.Service) != fold(svc.Service) {
		w.instanceGone(idx, cur.svc.Service)
	}
	if w.format1 { // its checks follow; otherwise they keep the name and the tags that the service had
		for c := range w.checksOf(node.Node, svc.ID) {
			w.ensureCheck(idx, node, new(*c))
		}
	}
	return svc
}

// instanceGone updates the scopes of a service that has lost an instance.
func (w *Write) instanceGone(idx uint64, service string) {
	name := fold(service)
	if get[instance](w.Txn, tableServices, byName, name) != nil {
		w.touch(idx, scopeCatalog+name, scopeHealth+name)
		return
	}
	w.forget(scopeCatalog+name, scopeHealth+name)
	w.touch(idx, scopeServicesGone)
	if w.format1 || !w.hasChecks(name) {
		w.forget(scopeSvcChecks + name)
	}
}

// hasChecks reports whether a check has the name of a service. After a service got another name, its checks
// have the old one until they are written again.
func (w *Write) hasChecks(service string) bool {
	return get[wire.HealthCheck](w.Txn, tableChecks, byName, service) != nil
}

// ensureCheck writes c and returns the check that is in the store afterwards. If c is
// critical, the sessions that depend on it end. The service of c must exist. The store
// takes ownership of c.
func (w *Write) ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck) *wire.HealthCheck {
	c.Node, c.ServiceName, c.ServiceTags = node.Node, "", nil
	if w.format1 {
		c.Type = cmp.Or(c.Type, c.Definition.Kind())
	}
	if c.ServiceID != "" {
		svc := w.instance(node.Node, c.ServiceID).svc
		c.ServiceName, c.ServiceTags = svc.Service, svc.Tags
	}
	cur := w.check(node.Node, c.CheckID)
	var created uint64
	if cur != nil {
		if w.sameCheck(cur, c) {
			if !w.format1 && c.Status == wire.HealthCritical {
				w.endSessionsOf(idx, cur)
			}
			return cur
		}
		created = cur.CreateIndex
		if cur.CheckID != c.CheckID { // the case of its letters is new
			w.remove(tableChecks, cur)
		}
	}
	c.Since = w.failingSince(cur, c)
	stamp(&c.RaftIndex, created, idx)
	w.insert(tableChecks, c)
	if cur != nil {
		w.touchCheck(idx, cur)
	}
	w.touchCheck(idx, c)
	if c.Status == wire.HealthCritical {
		w.endSessionsOf(idx, c)
	}
	return c
}

// failingSince returns the field Since of c, which replaces cur. cur may be nil.
func (w *Write) failingSince(cur, c *wire.HealthCheck) string {
	switch {
	case c.Status == wire.HealthPassing || w.format1 || w.store.now.IsZero():
		return ""
	case cur != nil && cur.Status == c.Status:
		return cur.Since
	}
	return w.store.now.UTC().Format(time.RFC3339)
}

// touchCheck touches every scope that c is part of.
func (w *Write) touchCheck(idx uint64, c *wire.HealthCheck) {
	node := fold(c.Node)
	w.touch(idx, scopeChecks, scopeNodeChecks+node)
	if hasScope(c.Status) {
		w.touch(idx, scopeStatus+c.Status)
	}
	if c.ServiceID == "" {
		w.touchServicesOf(idx, node, scopeHealth)
		return
	}
	// If the service was renamed, its old name may have no instance left.
	name := fold(c.ServiceName)
	switch {
	case get[instance](w.Txn, tableServices, byName, name) != nil:
		w.touch(idx, scopeSvcChecks+name, scopeHealth+name)
	case w.format1:
	case w.hasChecks(name):
		w.touch(idx, scopeSvcChecks+name)
	default:
		w.forget(scopeSvcChecks + name)
		w.touch(idx, scopeServicesGone)
	}
}

// hasScope reports whether there is a scope for the checks with this status. Only the
// known values have one, so that a client cannot fill the store with scopes.
func hasScope(status string) bool {
	switch status {
	case wire.HealthPassing, wire.HealthWarning, wire.HealthCritical, wire.HealthMaint:
		return true
	}
	return false
}

// DeleteNode deletes a node with its services, checks and coordinates, and ends its
// sessions. It does nothing if there is no such node.
func (s *Store) DeleteNode(idx uint64, node string) error {
	return s.Write(func(w *Write) error { return w.DeleteNode(idx, node) })
}

// DeleteNode is Store.DeleteNode as part of w.
func (w *Write) DeleteNode(idx uint64, node string) error {
	if n := w.node(node); n != nil {
		w.deleteNode(idx, n)
	}
	return nil
}

func (w *Write) deleteNode(idx uint64, n *wire.Node) {
	name := fold(n.Node)
	for i := range list[instance](w.Txn, tableServices, byPrefix, name) {
		w.deleteService(idx, i)
	}
	for c := range list[wire.HealthCheck](w.Txn, tableChecks, byPrefix, name) {
		if w.check(name, c.CheckID) != nil { // deleteService has deleted the checks of services
			w.deleteCheck(idx, c)
		}
	}
	for c := range list[nodeCoordinate](w.Txn, tableCoordinates, byPrefix, name) {
		w.remove(tableCoordinates, c)
		w.touch(idx, scopeCoordinates)
	}
	for sess := range list[wire.Session](w.Txn, tableSessions, byNode, name) {
		w.endSession(idx, sess)
	}
	w.remove(tableNodes, n)
	w.touch(idx, scopeNodes, scopeNodesGone)
	w.forget(scopeNode+name, scopeNodeChecks+name, scopeNodeSessions+name)
}

// DeleteService deletes a service of a node, and its checks. It does nothing if there is
// no such service.
func (s *Store) DeleteService(idx uint64, node, serviceID string) error {
	return s.Write(func(w *Write) error { return w.DeleteService(idx, node, serviceID) })
}

// DeleteService is Store.DeleteService as part of w.
func (w *Write) DeleteService(idx uint64, node, serviceID string) error {
	if i := w.instance(node, serviceID); i != nil {
		w.deleteService(idx, i)
	}
	return nil
}

// checksOf returns the checks of a service.
func (w *Write) checksOf(node, serviceID string) iter.Seq[*wire.HealthCheck] {
	return func(yield func(*wire.HealthCheck) bool) {
		for c := range list[wire.HealthCheck](w.Txn, tableChecks, byService, fold(node), fold(serviceID)) {
			if (!w.format1 || c.ServiceID == serviceID) && !yield(c) {
				return
			}
		}
	}
}

func (w *Write) deleteService(idx uint64, i *instance) {
	for c := range w.checksOf(i.node, i.svc.ID) {
		w.deleteCheck(idx, c)
	}
	w.remove(tableServices, i)
	w.touch(idx, scopeServices, scopeNames, scopeNode+fold(i.node))
	w.instanceGone(idx, i.svc.Service)
}

// DeleteCheck deletes a check of a node, and ends the sessions that depend on it. It does
// nothing if there is no such check.
func (s *Store) DeleteCheck(idx uint64, node, checkID string) error {
	return s.Write(func(w *Write) error { return w.DeleteCheck(idx, node, checkID) })
}

// DeleteCheck is Store.DeleteCheck as part of w.
func (w *Write) DeleteCheck(idx uint64, node, checkID string) error {
	if c := w.check(node, checkID); c != nil {
		w.deleteCheck(idx, c)
	}
	return nil
}

func (w *Write) deleteCheck(idx uint64, c *wire.HealthCheck) {
	w.remove(tableChecks, c)
	w.touchCheck(idx, c)
	w.endSessionsOf(idx, c)
}
