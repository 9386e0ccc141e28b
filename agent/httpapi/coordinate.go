package httpapi

import (
	"net/http"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/coordinate"

	"lictor/rpc/wire"
)

// coordinatesOf returns the coordinates of the segment that the request names, or all if
// it names none.
func coordinatesOf(r *Request, list []*wire.Coordinate) []api.CoordinateEntry {
	out := make([]api.CoordinateEntry, 0, len(list))
	segment, namesSegment := r.Params.Get("segment"), r.Params.Has("segment")
	for _, c := range list {
		if !namesSegment || c.Segment == segment {
			out = append(out, api.CoordinateEntry{Node: c.Node, Segment: c.Segment, Coord: c.Coord})
		}
	}
	return out
}

// withCoordinates returns a handler that calls h unless disable_coordinates is set.
func (a *API) withCoordinates(h Func) Func {
	return func(w http.ResponseWriter, r *Request) error {
		if a.cfg.Data.NoCoordinates {
			return Errorf(http.StatusUnauthorized, "Coordinate support disabled")
		}
		return h(w, r)
	}
}

func (a *API) coordinateDatacenters(w http.ResponseWriter, r *Request) error {
	var maps []wire.DatacenterMap
	if err := a.callServers(r, wire.MethodCoordinateListDatacenters, &wire.Empty{}, &maps); err != nil {
		return err
	}
	return a.writeJSON(w, r, Convert(maps, func(m wire.DatacenterMap) api.CoordinateDatacenterMap {
		return api.CoordinateDatacenterMap{ // the empty request selects all segments
			Datacenter: m.Datacenter, AreaID: m.AreaID, Coordinates: coordinatesOf(&Request{}, m.Coordinates),
		}
	}))
}

func (a *API) coordinateNodes(w http.ResponseWriter, r *Request) error {
	reply, err := readFromServers[wire.IndexedCoordinates](a, w, r, PlainRead, wire.MethodCoordinateListNodes, a.datacenterRequest(r))
	if err != nil {
		return err
	}
	return a.writeJSON(w, r, coordinatesOf(r, reply.Coordinates))
}

func (a *API) coordinateNode(w http.ResponseWriter, r *Request) error {
	reply, err := readFromServers[wire.IndexedCoordinates](a, w, r, PlainRead, wire.MethodCoordinateNode, r.nodeRequest())
	if err != nil {
		return err
	}
	list := coordinatesOf(r, reply.Coordinates)
	if len(list) == 0 {
		return errEmptyNotFound
	}
	return a.writeJSON(w, r, list)
}

func (a *API) coordinateUpdate(w http.ResponseWriter, r *Request) error {
	body := struct {
		Node, Segment, Datacenter string
		Coord                     *coordinate.Coordinate
		Token                     ignored
	}{Datacenter: r.DC()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req := &wire.CoordinateUpdateRequest{Datacenter: body.Datacenter, Node: body.Node, Segment: body.Segment, Coord: body.Coord}
	switch {
	case req.Node == "":
		return Errorf(http.StatusBadRequest, "Missing node name")
	case req.Coord == nil:
		return Errorf(http.StatusBadRequest, "Missing coordinate")
	}
	r.PutToken(req)
	return WriteEmpty(w, a.callServers(r, wire.MethodCoordinateUpdate, req, &wire.Empty{}))
}
