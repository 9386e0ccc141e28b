package state

import (
	"cmp"
	"slices"

	"lictor/rpc/wire"
)

// Format 1 is the log format of Lictor's first release. Format 2, the current one, is Consul's.
//
// A log entry must have the same effect at each replay, whichever release applies it. So entries of format 1 follow the
// rules of the release that wrote them. This file has the rules of format 1 that differ from Consul's. They must never
// change.

// rules has the operations that differ between the formats of the log. They are documented at the methods of format2.
// The comments on the methods of format1 state only the difference.
type rules interface {
	sameID(a, b string) bool
	completeService(svc *wire.NodeService) error
	checkNodeName(cur *wire.Node, id string) error
	ensureNode(idx uint64, n *wire.Node) *wire.Node
	ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService
	ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck, exact bool) *wire.HealthCheck
	keepsChecksScopeOfOldName() bool
	isSessionCheck(c *wire.HealthCheck) bool
	deleteSessionInTxn(idx uint64, sess *wire.Session)
	changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, succeeded bool, err error)
	reapTombstones(idx, upTo uint64) bool
	inheritedRoots() []*wire.CARoot
}

type (
	format1 struct{ *Write } // the rules of Lictor's first release
	format2 struct{ *Write } // Consul's rules
)

// UseFormat1 makes the next operations follow the rules of format 1.
func (w *Write) UseFormat1() { w.rules = format1{w} }

// UseFormat2 returns to the rules with which a write begins.
func (w *Write) UseFormat2() { w.rules = format2{w} }

// TxnFormat1 is like TxnRW, by the rules of format 1.
func (s *Store) TxnFormat1(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	w := s.Begin()
	w.UseFormat1()
	return w.commitOps(idx, ops)
}

// IDs are case-sensitive.
func (format1) sameID(a, b string) bool { return a == b }

// A service gets no default weights, and may have any metadata.
func (format1) completeService(svc *wire.NodeService) error { return completeServiceID(svc) }

// A node can take the name of another node that is alive.
func (format1) checkNodeName(*wire.Node, string) error { return nil }

// A node that is written without an ID keeps its ID. A renamed node that replaces another node gets the CreateIndex of
// the replaced node. Here and below, all fields are compared to detect a change, and a nil map or slice equals an empty
// one.
func (w format1) ensureNode(idx uint64, n *wire.Node) *wire.Node {
	createIndex := w.deleteOldName(idx, n)
	if cur := w.node(n.Node); cur != nil {
		n.ID, createIndex = cmp.Or(n.ID, cur.ID), cur.CreateIndex
		if similarNode(cur, n) && cur.Node == n.Node && samePtr(cur.Locality, n.Locality) {
			return cur
		}
	}
	return w.putNode(idx, createIndex, n)
}

// The checks of a service get its new name and tags at once.
func (w format1) ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService {
	cur := w.service(node.Node, svc.ID)
	if cur != nil && similarService(cur, svc) && cur.MeshSettings.Equal(svc.MeshSettings) &&
		cur.SocketPath == svc.SocketPath && samePtr(cur.Locality, svc.Locality) {
		return cur
	}
	w.putService(idx, node, cur, svc)
	if cur == nil {
		return svc
	}
	if cur.Service != svc.Service || !slices.Equal(cur.Tags, svc.Tags) { // checks have copies of these fields
		for _, c := range w.checksOf(node.Node, svc.ID) {
			w.ensureCheck(idx, node, new(*c), false)
		}
	}
	return svc
}

// A check without a type gets the type of its definition, and Since stays empty. Writing an unchanged check ends no session.
func (w format1) ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck, _ bool) *wire.HealthCheck {
	c.ServiceName, c.ServiceTags = "", nil
	w.attachCheck(node, c)
	c.Type, c.Since = cmp.Or(c.Type, c.Definition.Kind()), ""
	cur := w.check(node.Node, c.CheckID)
	if cur != nil && similarCheck(cur, c) &&
		cur.Type == c.Type && cur.Interval == c.Interval && cur.Timeout == c.Timeout && cur.ExposedPort == c.ExposedPort {
		return cur
	}
	return w.putCheck(idx, cur, c)
}

// The scope of a service's checks is deleted with the last instance, even if a restored check still has the service's name.
func (format1) keepsChecksScopeOfOldName() bool { return false }

// Checks of the type "session" get no special treatment.
func (format1) isSessionCheck(*wire.HealthCheck) bool { return false }

// A transaction that deletes a session also releases its keys.
func (w format1) deleteSessionInTxn(idx uint64, sess *wire.Session) { w.endSession(idx, sess) }

// Only locks change the LockIndex. "cas" writes even an equal entry, "delete-cas" fails if there is no such key, and
// "delete-tree" leaves a tombstone for each key.
func (w format1) changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, succeeded bool, err error) {
	cur := w.entry(e.Key)
	e = new(*e)
	e.LockIndex = 0
	if cur != nil {
		e.LockIndex = cur.LockIndex
	}
	switch {
	case op == wire.KVCAS:
		written, err = w.nextEntry(op, cur, e)
		if written != nil {
			w.writeEntry(idx, cur, written)
		}
		return written, written != nil, err
	case op == wire.KVDeleteCAS && cur == nil:
		return nil, false, nil
	case op == wire.KVDeleteTree:
		for _, entry := range slices.Collect(w.keys().entries.valuesWithPrefix(e.Key)) {
			w.deleteEntry(idx, entry)
		}
		return nil, true, nil
	}
	return format2(w).changeKey(idx, op, e)
}

// The CA certificates that Consul has left are ignored.
func (format1) inheritedRoots() []*wire.CARoot { return nil }

// Reaping tombstones raises the index of scopeTombstones.
func (w format1) reapTombstones(idx, upTo uint64) bool {
	reaped := format2(w).reapTombstones(idx, upTo)
	if reaped {
		w.touch(idx, scopeTombstones)
	}
	return reaped
}
