package state

import "lictor/rpc/wire"

// SecurePlan returns what the datacenter has decided about its encryption, or nil if it has
// decided nothing.
func (s *Store) SecurePlan(ws WatchSet) (uint64, *wire.SecurePlan) {
	tx := s.read(ws)
	return lastIndex(tx, ws, scopeSecurePlan), get[wire.SecurePlan](tx, tableSecurePlan, byID, "")
}

// SecurePlanScope is the scope of the plan.
const SecurePlanScope = scopeSecurePlan

// SecurePlanCAS replaces the plan if its ModifyIndex is that of p, and reports whether it did.
// If there is no plan yet, the ModifyIndex of p must be 0.
func (w *Write) SecurePlanCAS(idx uint64, p *wire.SecurePlan) bool {
	var now wire.RaftIndex
	if cur := get[wire.SecurePlan](w.Txn, tableSecurePlan, byID, ""); cur != nil {
		now = cur.RaftIndex
	}
	if now.ModifyIndex != p.ModifyIndex {
		return false
	}
	n := *p
	stamp(&n.RaftIndex, now.CreateIndex, idx)
	w.insert(tableSecurePlan, &n)
	w.touch(idx, scopeSecurePlan)
	return true
}
