package state

import (
	"cmp"
	"slices"

	"lictor/rpc/wire"
)

// A log entry has the same effect at each replay, whichever release applies it. So entries of format 1 follow the rules of the
// release that wrote them. This file has all of these that differ from Consul's rules. They must never change.

// rules are the parts of a write in which the formats of the log differ. The methods of format2 say what each one does.
type rules interface {
	sameID(a, b string) bool
	completeService(svc *wire.NodeService) error
	nameIsFree(cur *wire.Node, id string) error
	ensureNode(idx uint64, n *wire.Node) *wire.Node
	ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService
	ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck) *wire.HealthCheck
	tracksOldNames() bool
	isSessionCheck(c *wire.HealthCheck) bool
	dropSession(idx uint64, sess *wire.Session)
	changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, done bool, err error)
	reapTombstones(idx, upTo uint64) bool
	inheritedRoots() []*wire.CARoot
}

type (
	format1 struct{ *Write }
	format2 struct{ *Write } // Consul's rules
)

// UseFormat1 says whether the next operations follow the rules of format 1.
func (w *Write) UseFormat1(yes bool) {
	w.rules = format2{w}
	if yes {
		w.rules = format1{w}
	}
}

// TxnFormat1 is like TxnRW, by the rules of format 1.
func (s *Store) TxnFormat1(idx uint64, ops []*wire.TxnOp) ([]*wire.TxnResult, []*wire.TxnError) {
	w := s.Begin()
	w.UseFormat1(true)
	return w.commitOps(idx, ops)
}

// The case of an ID counts.
func (format1) sameID(a, b string) bool { return a == b }

// A service gets no default weights, and may have any metadata.
func (format1) completeService(svc *wire.NodeService) error { return nameService(svc) }

// A node can take the name of one that is alive.
func (format1) nameIsFree(*wire.Node, string) error { return nil }

// A node that is written without an ID keeps its ID. A renamed node that replaces another one gets the CreateIndex of that
// one. Here and below, every field counts for whether an object has changed, and a nil map or slice equals an empty one.
func (w format1) ensureNode(idx uint64, n *wire.Node) *wire.Node {
	created := w.deleteOldName(idx, n)
	if cur := w.node(n.Node); cur != nil {
		n.ID, created = cmp.Or(n.ID, cur.ID), cur.CreateIndex
		if similarNode(cur, n) && cur.Node == n.Node && samePtr(cur.Locality, n.Locality) {
			return cur
		}
	}
	return w.putNode(idx, created, n)
}

// The checks of a service get its new name and tags at once.
func (w format1) ensureService(idx uint64, node *wire.Node, svc *wire.NodeService) *wire.NodeService {
	cur := w.service(node.Node, svc.ID)
	if cur != nil && similarService(cur, svc) && cur.MeshSettings.Equal(svc.MeshSettings) &&
		cur.SocketPath == svc.SocketPath && samePtr(cur.Locality, svc.Locality) {
		return cur
	}
	w.putService(idx, node, cur, svc)
	if cur != nil && (cur.Service != svc.Service || !slices.Equal(cur.Tags, svc.Tags)) {
		for _, c := range w.checksOf(node.Node, svc.ID) {
			w.ensureCheck(idx, node, new(*c))
		}
	}
	return svc
}

// A check gets the type of its definition, and does not say since when it fails. If it does not change, no session ends.
func (w format1) ensureCheck(idx uint64, node *wire.Node, c *wire.HealthCheck) *wire.HealthCheck {
	w.attachCheck(node, c)
	c.Type, c.Since = cmp.Or(c.Type, c.Definition.Kind()), ""
	cur := w.check(node.Node, c.CheckID)
	if cur != nil && similarCheck(cur, c) &&
		cur.Type == c.Type && cur.Interval == c.Interval && cur.Timeout == c.Timeout && cur.ExposedPort == c.ExposedPort {
		return cur
	}
	return w.putCheck(idx, cur, c)
}

// The index of a service's checks ends with its last instance, even if a restored check still has its name.
func (format1) tracksOldNames() bool { return false }

// Checks of the type "session" are like all others.
func (format1) isSessionCheck(*wire.HealthCheck) bool { return false }

// A transaction that deletes a session also releases its keys.
func (w format1) dropSession(idx uint64, sess *wire.Session) { w.endSession(idx, sess) }

// Only locks change the LockIndex. "cas" writes even an equal entry, "delete-cas" fails if there is no such key, and
// "delete-tree" leaves a tombstone for each key.
func (w format1) changeKey(idx uint64, op wire.KVOp, e *wire.DirEntry) (written *wire.DirEntry, done bool, err error) {
	cur := w.entry(e.Key)
	e = new(*e)
	if e.LockIndex = 0; cur != nil {
		e.LockIndex = cur.LockIndex
	}
	switch {
	case op == wire.KVCAS:
		if written, err = w.nextEntry(op, cur, e); written != nil {
			tableKVS.put(w.Write, idx, cur, written)
		}
		return written, written != nil, err
	case op == wire.KVDeleteCAS && cur == nil:
		return nil, false, nil
	case op == wire.KVDeleteTree:
		for below := range tableKVS.list(w.Txn, byPrefix, e.Key) {
			w.deleteEntry(idx, below)
		}
		return nil, true, nil
	}
	return format2(w).changeKey(idx, op, e)
}

// The CA certificates that Consul has left do not count.
func (format1) inheritedRoots() []*wire.CARoot { return nil }

// The tombstones have an index of their own.
func (w format1) reapTombstones(idx, upTo uint64) bool {
	reaped := format2(w).reapTombstones(idx, upTo)
	if reaped {
		w.touch(idx, scopeTombstones)
	}
	return reaped
}
