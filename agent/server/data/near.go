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
	origin := s.CoordinateOf(src.Node) // nil for a node that has just joined
	type measured struct {
		distance float64
		position int
	}
	measurements := make([]measured, len(list))
	for i, element := range list {
		d := -1.0 // the estimated distance of a node from itself is not 0
		if name := nodeOf(element); !wire.SameName(name, src.Node) {
			d = distance(origin, s.CoordinateOf(name))
		}
		measurements[i] = measured{d, i}
	}
	slices.SortFunc(measurements, func(a, b measured) int { return cmp.Or(cmp.Compare(a.distance, b.distance), a.position-b.position) })
	out := make([]T, len(measurements))
	for i, m := range measurements {
		out[i] = list[m.position]
	}
	return out
}
