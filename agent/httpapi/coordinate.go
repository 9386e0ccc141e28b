package httpapi

import (
	"net/http"

	"github.com/hashicorp/serf/coordinate"

	"lictor/rpc/wire"
)

const coordinateNodePath = "/v1/coordinate/node/"

// coordinateShown is a node's coordinate in the format of the API.
type coordinateShown struct {
	Node    string
	Segment string
	Coord   *coordinate.Coordinate
}

// coordinatesOf returns the coordinates of the segment that the request names, or all if
// it names none.
func coordinatesOf(r *request, list []*wire.Coordinate) []coordinateShown {
	out := make([]coordinateShown, 0, len(list))
	segment, one := r.q.get("segment"), r.q.has("segment")
	for _, c := range list {
		if !one || c.Segment == segment {
			out = append(out, coordinateShown{c.Node, c.Segment, c.Coord})
		}
	}
	return out
}

func (a *API) coordinatesOff() error {
	if a.cfg.Data.NoCoordinates {
		return failure(http.StatusUnauthorized, "Coordinate support disabled")
	}
	return nil
}

func (a *API) coordinateDatacenters(w http.ResponseWriter, r *request) error {
	if err := a.coordinatesOff(); err != nil {
		return err
	}
	var maps []wire.DatacenterMap
	if err := a.write(r, wire.MethodCoordinateListDatacenters, &wire.Empty{}, &maps); err != nil {
		return err
	}
	type shown struct {
		Datacenter  string
		AreaID      string
		Coordinates []coordinateShown
	}
	out := make([]shown, 0, len(maps))
	for _, m := range maps {
		out = append(out, shown{m.Datacenter, m.AreaID, coordinatesOf(&request{}, m.Coordinates)})
	}
	a.writeJSON(w, r, out)
	return nil
}

func (a *API) coordinateNodes(w http.ResponseWriter, r *request) error {
	if err := a.coordinatesOff(); err != nil {
		return err
	}
	reply, err := ask[wire.IndexedCoordinates](a, w, r, plain, wire.MethodCoordinateListNodes, a.ofDatacenter(r))
	if err != nil {
		return err
	}
	a.writeJSON(w, r, coordinatesOf(r, reply.Coordinates))
	return nil
}

func (a *API) coordinateNode(w http.ResponseWriter, r *request) error {
	if err := a.coordinatesOff(); err != nil {
		return err
	}
	req, err := r.ofNode(coordinateNodePath)
	if err != nil {
		return err
	}
	reply, err := ask[wire.IndexedCoordinates](a, w, r, plain, wire.MethodCoordinateNode, req)
	if err != nil {
		return err
	}
	list := coordinatesOf(r, reply.Coordinates)
	if len(list) == 0 {
		return errNothing
	}
	a.writeJSON(w, r, list)
	return nil
}

func (a *API) coordinateUpdate(w http.ResponseWriter, r *request) error {
	if err := a.coordinatesOff(); err != nil {
		return err
	}
	body := struct {
		Node, Segment, Datacenter string
		Coord                     *coordinate.Coordinate
		Token                     ignored
	}{Datacenter: r.dc()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req := &wire.CoordinateUpdateRequest{Datacenter: body.Datacenter, Node: body.Node, Segment: body.Segment, Coord: body.Coord}
	switch {
	case req.Node == "":
		return failure(http.StatusBadRequest, "Missing node name")
	case req.Coord == nil:
		return failure(http.StatusBadRequest, "Missing coordinate")
	}
	r.putToken(req)
	return empty(w, a.write(r, wire.MethodCoordinateUpdate, req, &wire.Empty{}))
}
