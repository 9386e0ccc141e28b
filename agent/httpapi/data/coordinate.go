package data

import (
	"net/http"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// coordinatesOf returns the coordinates of the segment that the parameters name, or all if they name none.
func coordinatesOf(params handler.Params, list []*wire.Coordinate) []api.CoordinateEntry {
	out := make([]api.CoordinateEntry, 0, len(list))
	segment, namesSegment := params.Get("segment"), params.Has("segment")
	for _, c := range list {
		if !namesSegment || c.Segment == segment {
			out = append(out, api.CoordinateEntry{Node: c.Node, Segment: c.Segment, Coord: c.Coord})
		}
	}
	return out
}

// CoordinateDatacenters serves GET /v1/coordinate/datacenters.
func (a *API) CoordinateDatacenters(w http.ResponseWriter, r *handler.Request) error {
	var maps []wire.DatacenterMap
	if err := a.Servers.Call(r, wire.MethodCoordinateListDatacenters, &wire.Empty{}, &maps); err != nil {
		return err
	}
	return r.WriteJSON(w, handler.Convert(maps, func(m wire.DatacenterMap) api.CoordinateDatacenterMap {
		return api.CoordinateDatacenterMap{
			Datacenter: m.Datacenter, AreaID: m.AreaID, Coordinates: coordinatesOf(nil, m.Coordinates),
		}
	}))
}

// CoordinateNodes serves GET /v1/coordinate/nodes.
func (a *API) CoordinateNodes(w http.ResponseWriter, r *handler.Request) error {
	reply, err := a.Servers.Read[wire.IndexedCoordinates](w, r, handler.PlainRead, wire.MethodCoordinateListNodes, r.DatacenterRequest())
	if err != nil {
		return err
	}
	return r.WriteJSON(w, coordinatesOf(r.Params, reply.Coordinates))
}

// CoordinateNode serves GET /v1/coordinate/node/NODE.
func (a *API) CoordinateNode(w http.ResponseWriter, r *handler.Request) error {
	reply, err := a.Servers.Read[wire.IndexedCoordinates](w, r, handler.PlainRead, wire.MethodCoordinateNode, nodeRequest(r))
	if err != nil {
		return err
	}
	list := coordinatesOf(r.Params, reply.Coordinates)
	if len(list) == 0 {
		return errEmptyNotFound
	}
	return r.WriteJSON(w, list)
}

// CoordinateUpdate serves PUT /v1/coordinate/update.
func (a *API) CoordinateUpdate(w http.ResponseWriter, r *handler.Request) error {
	body := struct {
		Node, Segment, Datacenter string
		Coord                     *coordinate.Coordinate
		Token                     decode.Ignored
	}{Datacenter: r.DC()}
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	req := &wire.CoordinateUpdateRequest{Datacenter: body.Datacenter, Node: body.Node, Segment: body.Segment, Coord: body.Coord}
	switch {
	case req.Node == "":
		return handler.Errorf(http.StatusBadRequest, "Missing node name")
	case req.Coord == nil:
		return handler.Errorf(http.StatusBadRequest, "Missing coordinate")
	}
	r.PutToken(req)
	return handler.WriteEmpty(w, a.Servers.Call(r, wire.MethodCoordinateUpdate, req, &wire.Empty{}))
}
