package state

import "lictor/rpc/wire"

// SecurePlan returns the datacenter's encryption plan, or nil if there is none.
func (s *Store) SecurePlan(ws WatchSet) (uint64, *wire.SecurePlan) {
	tx := s.read(ws)
	return lastIndex(tx, ws, SecurePlanScope), tableSecurePlan.get(tx, byID, "")
}

// SecurePlanCAS replaces the plan if its ModifyIndex is that of p, and reports whether it did.
// If there is no plan yet, the ModifyIndex of p must be 0.
func (w *Write) SecurePlanCAS(idx uint64, p *wire.SecurePlan) bool {
	cur := tableSecurePlan.get(w.Txn, byID, "")
	if indexesOf(cur).ModifyIndex != p.ModifyIndex {
		return false
	}
	tableSecurePlan.put(w, idx, cur, new(*p))
	return true
}
