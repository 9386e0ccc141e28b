package state

import (
	"slices"

	"github.com/hashicorp/serf/coordinate"

	"lictor/rpc/wire"
)

// dimensions is the length of every coordinate's vector. It is Serf's default.
const dimensions = 8

// CoordinateBatchUpdate writes coordinates of nodes. It skips invalid coordinates and those
// of unknown nodes. A coordinate that is unchanged is not written, and wakes no reader.
func (w *Write) CoordinateBatchUpdate(idx uint64, updates []*wire.Coordinate) {
	for _, u := range updates {
		if u == nil || u.Coord == nil || len(u.Coord.Vec) != dimensions || !u.Coord.IsValid() {
			continue
		}
		node := w.node(u.Node)
		if node == nil {
			continue
		}
		cur := tableCoordinates.get(w.Txn, byID, fold(u.Node), u.Segment)
		if cur != nil && cur.Coordinate.Node == node.Node && cur.Coordinate.Partition == u.Partition &&
			sameCoordinate(cur.Coordinate.Coord, u.Coord) {
			continue
		}
		n := *u
		n.Node = node.Node
		tableCoordinates.insert(w, &NodeCoordinate{&n, idx})
		w.touch(idx, scopeCoordinates)
	}
}

func sameCoordinate(a, b *coordinate.Coordinate) bool {
	return a.Error == b.Error && a.Adjustment == b.Adjustment && a.Height == b.Height && slices.Equal(a.Vec, b.Vec)
}

// Coordinates returns the coordinates of all nodes, ordered by node and segment.
func (s *Store) Coordinates(ws WatchSet) (uint64, []*wire.Coordinate) {
	tx := s.read(ws)
	idx := lastIndex(tx, ws, scopeCoordinates)
	out := []*wire.Coordinate{}
	for c := range tableCoordinates.list(tx, byID) {
		out = append(out, c.Coordinate)
	}
	return idx, out
}

// CoordinateOf returns the coordinate of a node in the default segment, or nil if it has none.
func (s *Store) CoordinateOf(node string) *coordinate.Coordinate {
	if c := tableCoordinates.get(s.read(nil), byID, fold(node), ""); c != nil {
		return c.Coordinate.Coord
	}
	return nil
}

// NodeCoordinates returns the coordinates of a node, one for each segment.
func (s *Store) NodeCoordinates(ws WatchSet, node string) (uint64, []*wire.Coordinate) {
	tx := s.read(ws)
	var idx uint64
	out := []*wire.Coordinate{}
	for c := range tableCoordinates.watchList(tx, ws, byPrefix, fold(node)) {
		idx = max(idx, c.Index)
		out = append(out, c.Coordinate)
	}
	if idx == 0 {
		idx = lastIndex(tx, nil, scopeNodesGone)
	}
	return idx, out
}
