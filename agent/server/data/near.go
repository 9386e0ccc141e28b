package data

import (
	"cmp"
	"math"
	"slices"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// orEmpty returns l, or an empty list if l is nil. In JSON, clients see the difference.
func orEmpty[T any](l []T) []T {
	if l == nil {
		return []T{}
	}
	return l
}

// distance returns the estimated round-trip time between two coordinates, in seconds. It is
// infinite if one of them is missing or if they are not compatible.
func distance(a, b *coordinate.Coordinate) float64 {
	if a == nil || b == nil || !a.IsCompatibleWith(b) {
		return math.Inf(1)
	}
	return a.DistanceTo(b).Seconds()
}

// nearestFirst returns a copy of the list, sorted by the distance of each element's node from the source. Elements on the source
// itself come first, and elements without a known distance come last. Elements at the same distance keep their order. If there is
// no source in this datacenter, nearestFirst returns the list itself.
func nearestFirst[T any](s *state.Store, dc string, src wire.QuerySource, list []T, nodeOf func(T) string) []T {
	inOtherDatacenter := src.Datacenter != "" && !wire.SameName(src.Datacenter, dc)
	if src.NearNode() == "" || len(list) < 2 || inOtherDatacenter {
		return list
	}
	origin := coordinateOf(s, src.Node) // nil for a node that has just joined
	type measured struct {
		distance float64
		element  T
	}
	distanceByNode := map[string]float64{}
	measurements := make([]measured, len(list))
	for i, element := range list {
		name := nodeOf(element)
		d, known := distanceByNode[name]
		if !known {
			d = distance(origin, coordinateOf(s, name))
			if wire.SameName(name, src.Node) {
				d = -1 // the estimated distance of a node from itself is not 0
			}
			distanceByNode[name] = d
		}
		measurements[i] = measured{d, element}
	}
	slices.SortStableFunc(measurements, func(a, b measured) int { return cmp.Compare(a.distance, b.distance) })
	out := make([]T, len(measurements))
	for i, m := range measurements {
		out[i] = m.element
	}
	return out
}

// coordinateOf returns a node's coordinate, or nil if it has none.
func coordinateOf(s *state.Store, node string) *coordinate.Coordinate {
	_, all := s.NodeCoordinates(nil, node)
	for _, c := range all {
		if c.Segment == "" {
			return c.Coord
		}
	}
	return nil
}
