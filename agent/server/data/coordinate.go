package data

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func (e *API) coordinateMethods() []call.Method {
	return []call.Method{
		call.Routed(e.calls, wire.MethodCoordinateUpdate, call.Needs(mayUpdateCoordinate), checkCoordinate, e.updateCoordinate),
		call.Unary(e.calls, wire.MethodCoordinateListDatacenters, call.Free, e.listDatacenterCoordinates),
		call.Read(e.calls, wire.MethodCoordinateListNodes,
			call.OnlyIf(seesSome[wire.DCSpecificRequest](acl.Node), readableCoordinates.IgnoringBadFilters()).Within(nodesScope), nil, e.coordinates),
		call.Read(e.calls, wire.MethodCoordinateNode,
			call.Needs(mayReadNode).And(call.Filters(filterCoordinates).IgnoringBadFilters()).Within(nodeScope), requireNodeName, e.nodeCoordinates),
	}
}

var (
	errNoCoordinate  = errors.New("Must provide coordinate (Coord)")
	errLongNames     = fmt.Errorf("Node, Segment and Partition of a coordinate are too long: at most %d bytes are allowed", maxCoordinateNames)
	errBadCoordinate = errors.New("invalid coordinate (Coord): it must have 8 dimensions, and no value that is NaN or infinite")
)

// maxCoordinateNames limits the total length of the names in one coordinate, in bytes. Many
// coordinates go into one log entry.
const maxCoordinateNames = 4 << 10

func checkCoordinate(req *wire.CoordinateUpdateRequest) error {
	switch {
	case req.Node == "":
		return errNoNode
	case len(req.Node)+len(req.Segment)+len(req.Partition) > maxCoordinateNames:
		return errLongNames
	case req.Coord == nil:
		return errNoCoordinate
	case !req.Coord.IsValid() || len(req.Coord.Vec) != int(coordinate.DefaultConfig().Dimensionality):
		return errBadCoordinate
	}
	return checkPlainName("Node", req.Node)
}

// updateCoordinate adds a coordinate to the leader's next batch.
func (e *API) updateCoordinate(_ context.Context, req *wire.CoordinateUpdateRequest, _ *wire.Empty) error {
	e.cfg.Duties.UpdateCoordinate(req)
	return nil
}

func (e *API) coordinates(s *state.Store, ws state.WatchSet, req *wire.DCSpecificRequest, reply *wire.IndexedCoordinates) (uint64, error) {
	idx, all := s.Coordinates(ws)
	reply.Coordinates = orEmpty(all)
	return idx, nil
}

func (e *API) nodeCoordinates(
	s *state.Store, ws state.WatchSet, req *wire.NodeSpecificRequest, reply *wire.IndexedCoordinates,
) (uint64, error) {
	idx, all := s.NodeCoordinates(ws, req.Node)
	reply.Coordinates = orEmpty(all)
	if len(all) == 0 {
		return idx, call.ErrNothing
	}
	return idx, nil
}

// listDatacenterCoordinates lists the coordinates of the servers in the WAN pool and in network areas. A
// datacenter is listed once for each of these pools that has its servers.
func (e *API) listDatacenterCoordinates(_ context.Context, _ *wire.Empty, reply *[]wire.DatacenterMap) error {
	*reply = []wire.DatacenterMap{}
	listed := map[string]bool{}
	for _, p := range e.cfg.Remote() {
		byDC := p.coordinates()
		for _, dc := range slices.Sorted(maps.Keys(byDC)) {
			listed[dc] = true
			*reply = append(*reply, wire.DatacenterMap{Datacenter: dc, AreaID: p.Area, Coordinates: byDC[dc]})
		}
	}
	// A datacenter without known coordinates is listed, too, with an empty list.
	for _, dc := range e.Datacenters() {
		if !listed[dc] {
			*reply = append(*reply, wire.DatacenterMap{Datacenter: dc, AreaID: WANArea, Coordinates: []*wire.Coordinate{}})
		}
	}
	slices.SortStableFunc(*reply, func(a, b wire.DatacenterMap) int { return strings.Compare(a.Datacenter, b.Datacenter) })
	return nil
}

// coordinates returns the known coordinates of the live servers in a pool, by datacenter. Coordinates from different
// pools cannot be compared.
func (p Pool) coordinates() map[string][]*wire.Coordinate {
	out := map[string][]*wire.Coordinate{}
	for _, s := range members.Servers(p.Members()) {
		if c, ok := p.Coordinate(s.Name); ok && s.Alive() {
			out[s.Datacenter] = append(out[s.Datacenter], &wire.Coordinate{Node: strings.TrimSuffix(s.Name, "."+s.Datacenter), Coord: c})
		}
	}
	return out
}

// Datacenters returns the names of all known datacenters, including this one and those that are down.
func (e *API) Datacenters() []string {
	dcs := append(e.cfg.Router.KnownDatacenters(), e.cfg.Datacenter)
	slices.Sort(dcs)
	return slices.Compact(dcs)
}

// listDatacenters calls no other datacenter. The router knows which are reachable, because each server calls them every few seconds.
func (e *API) listDatacenters(_ context.Context, req *wire.DatacentersRequest, reply *[]string) error {
	*reply = slices.DeleteFunc(e.nearestDatacenters(), func(dc string) bool {
		return req.OnlyReachable && dc != e.cfg.Datacenter && !e.cfg.Router.IsReachable(dc)
	})
	return nil
}

// nearestDatacenters returns the names of all known datacenters. This server's datacenter comes first, and the rest follow by
// their distance.
func (e *API) nearestDatacenters() []string {
	dcs := e.Datacenters()
	distanceByDC := map[string]float64{}
	for _, p := range e.cfg.Remote() {
		origin, _ := p.Coordinate(p.LocalMember().Name)
		for dc, d := range distances(origin, p.coordinates()) {
			if shortest, ok := distanceByDC[dc]; !ok || d < shortest {
				distanceByDC[dc] = d
			}
		}
	}
	sortByDistance(dcs, e.cfg.Datacenter, distanceByDC)
	return dcs
}

// distances returns the median distance of the servers of each datacenter.
func distances(origin *coordinate.Coordinate, servers map[string][]*wire.Coordinate) map[string]float64 {
	out := map[string]float64{}
	for dc, list := range servers {
		all := []float64{}
		for _, s := range list {
			all = append(all, distance(origin, s.Coord))
		}
		slices.Sort(all)
		out[dc] = all[len(all)/2]
	}
	return out
}

// sortByDistance sorts datacenters by their distance. ownDC comes first. Datacenters without a known
// distance come last, and keep their order.
func sortByDistance(dcs []string, ownDC string, distance map[string]float64) {
	distanceOf := func(dc string) float64 {
		if dc == ownDC {
			return -1
		}
		if d, ok := distance[dc]; ok {
			return d
		}
		return math.Inf(1)
	}
	slices.SortStableFunc(dcs, func(a, b string) int { return cmp.Compare(distanceOf(a), distanceOf(b)) })
}
