package data

import (
	"net/http"
	"slices"
	"strconv"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// CoordinateDatacenters serves GET /v1/coordinate/datacenters.
func (a *API) CoordinateDatacenters(w http.ResponseWriter, r *handler.Request) error {
	var maps []wire.DatacenterMap
	if err := a.Servers.Call(r, wire.MethodCoordinateListDatacenters, &wire.Empty{}, &maps); err != nil {
		return err
	}
	return r.WriteJSON(w, handler.Convert(maps, func(m wire.DatacenterMap) api.CoordinateDatacenterMap {
		entries := handler.Convert(m.Coordinates, func(c *wire.Coordinate) api.CoordinateEntry {
			return api.CoordinateEntry{Node: c.Node, Segment: c.Segment, Coord: c.Coord}
		})
		return api.CoordinateDatacenterMap{Datacenter: m.Datacenter, AreaID: m.AreaID, Coordinates: entries}
	}))
}

// CoordinateNodes serves GET /v1/coordinate/nodes.
func (a *API) CoordinateNodes(w http.ResponseWriter, r *handler.Request) error {
	return a.coordinates(w, r, wire.MethodCoordinateListNodes, r.DatacenterRequest())
}

// CoordinateNode serves GET /v1/coordinate/node/NODE.
func (a *API) CoordinateNode(w http.ResponseWriter, r *handler.Request) error {
	return a.coordinates(w, r, wire.MethodCoordinateNode, nodeRequest(r))
}

// coordinates answers with the coordinates of the segment that the parameters name, or with all if they name none.
func (a *API) coordinates(w http.ResponseWriter, r *handler.Request, method string, req wire.ReadRequest) error {
	if !r.Params.Has("segment") {
		return a.Servers.Answer(w, r, handler.PlainRead, method, req)
	}
	segment := r.Params.Get("segment")
	read := a.Servers.NewRead(method, req, func(reply apijson.Reply) {
		list := reply.(*wire.IndexedCoordinates)
		list.Coordinates = slices.DeleteFunc(slices.Clone(list.Coordinates), func(c *wire.Coordinate) bool { return c.Segment != segment })
	})
	read.Name += " " + strconv.Quote(segment)
	return a.Servers.AnswerRead(w, r, handler.PlainRead, read)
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
