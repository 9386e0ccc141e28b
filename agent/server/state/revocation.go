package state

import (
	"errors"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// Revocations returns all revocations, ordered by node.
func (s *Store) Revocations(ws WatchSet) (uint64, []*wire.Revocation) {
	return tableRevocations.all(s, ws, byID)
}

// Revocation returns the last revocation of a node's certificates, or nil if there is none.
func (s *Store) Revocation(node string) *wire.Revocation {
	return tableRevocations.get(s.read(nil), byID, fold(node))
}

// Revoke revokes the certificates of a node, and the join tokens that the node has used: an attacker who has the
// machine may have the tokens too. It also removes the revocations that have expired at r.Time, because their
// certificates are useless by then.
func (w *Write) Revoke(idx uint64, r *wire.Revocation) error {
	if r.Node == "" || r.Time.IsZero() {
		return errors.New("a revocation needs a node and a time")
	}
	stored := *r
	// Revoke the join tokens that the node has used. A revocation covers the certificates that were issued up to its Time, so it must
	// not be dated before any of these uses.
	for t := range tableJoinTokens.list(w.Txn, byID) {
		usedByNode := false
		for _, u := range t.UsedBy {
			if fold(u.Node) != fold(r.Node) {
				continue
			}
			usedByNode = true
			if u.Time.After(stored.Time) { // the clock of an earlier leader was ahead
				stored.Time = u.Time
			}
		}
		if usedByNode && !t.Revoked {
			if err := w.JoinTokenRevoke(idx, t.ID, r.Time); err != nil {
				return err
			}
		}
	}
	// Merge an earlier revocation of the same node into the new one, keeping the later times, and remove the expired ones of
	// other nodes.
	for old := range tableRevocations.list(w.Txn, byID) {
		switch {
		case fold(old.Node) == fold(r.Node):
			if old.Time.After(stored.Time) {
				stored.Time = old.Time
			}
			if hasNewKeys := len(r.Keys) > 0; hasNewKeys && stored.Time.Equal(old.Time) {
				stored.Time = old.Time.Add(time.Nanosecond) // agents notice a change of a revocation by its time
			}
			if old.Until.After(stored.Until) {
				stored.Until = old.Until
			}
			stored.Keys = slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.Keys, stored.Keys))))
			stored.Server = stored.Server || old.Server
			stored.CreateIndex = old.CreateIndex
		case old.Until.Before(r.Time):
			tableRevocations.remove(w, old)
		}
	}
	setRaftIndexes(&stored.RaftIndex, stored.CreateIndex, idx)
	tableRevocations.insert(w, &stored)
	w.touch(idx, scopeRevocations)
	return nil
}
