package state

import (
	"errors"
	"fmt"

	"lictor/rpc/wire"
)

// Areas returns all network areas.
func (s *Store) Areas(ws WatchSet) (uint64, []*wire.Area) { return tableAreas.all(s, ws, byID) }

// ErrAreaChanged means that somebody else has changed a network area since it was read.
var ErrAreaChanged = errors.New("somebody else has changed the network area at the same time: try again")

// AreaSet creates a network area. If area has a ModifyIndex, AreaSet replaces the area that has this ID and index. There can be
// only one area for each peer datacenter.
func (w *Write) AreaSet(idx uint64, area *wire.Area) error {
	stored := *area
	stored.PeerDatacenter = fold(area.PeerDatacenter)
	if stored.ID == "" || stored.PeerDatacenter == "" {
		return errors.New("a network area needs an ID and a datacenter")
	}
	old := tableAreas.get(w.Txn, byID, stored.ID)
	switch {
	case area.ModifyIndex != 0 && old == nil:
		return fmt.Errorf("%w: %.64s", wire.ErrNoArea, area.ID)
	case old != nil && old.ModifyIndex != area.ModifyIndex:
		return ErrAreaChanged
	}
	for other := range tableAreas.list(w.Txn, byID) {
		if other.PeerDatacenter == stored.PeerDatacenter && other.ID != stored.ID {
			return fmt.Errorf("there is a network area with datacenter %s already: %s", stored.PeerDatacenter, other.ID)
		}
	}
	tableAreas.put(w, idx, old, &stored)
	return nil
}

// AreaDelete deletes a network area.
func (w *Write) AreaDelete(idx uint64, id string) error {
	old := tableAreas.get(w.Txn, byID, id)
	if old == nil {
		return fmt.Errorf("%w: %.64s", wire.ErrNoArea, id)
	}
	tableAreas.delete(w, idx, old)
	return nil
}
