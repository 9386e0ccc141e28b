package cluster

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes for network areas. An area connects the servers of this datacenter with those of one other datacenter.

// Areas serves /v1/operator/area.
func (a *API) Areas(w http.ResponseWriter, r *handler.Request) error {
	if r.Method == http.MethodPost {
		return a.areaApply(w, r, wire.AreaCreate, wire.Area{})
	}
	list, err := a.listAreas(r)
	if err != nil {
		return err
	}
	return a.writeAreas(w, r, list)
}

func (a *API) listAreas(r *handler.Request) ([]*wire.Area, error) {
	req := r.DatacenterRequest()
	if err := a.Servers.ParseOptions(r, handler.PlainRead, &req.QueryOptions); err != nil {
		return nil, err
	}
	var reply wire.IndexedAreas
	err := a.Servers.Call(r, wire.MethodOperatorAreaList, req, &reply)
	return reply.Areas, err
}

func (a *API) writeAreas(w http.ResponseWriter, r *handler.Request, list []*wire.Area) error {
	return r.WriteJSON(w, handler.Convert(list, func(area *wire.Area) api.Area {
		return api.Area{ID: area.ID, PeerDatacenter: area.PeerDatacenter, RetryJoin: handler.OrEmpty(area.RetryJoin), UseTLS: area.UseTLS}
	}))
}

// Area handles one network area. A suffix of the path selects the list of members (/members) or a join (/join).
func (a *API) Area(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	if rest, ok := strings.CutSuffix(id, "/members"); ok {
		return a.areaMembers(w, r, rest)
	}
	if rest, ok := strings.CutSuffix(id, "/join"); ok {
		return a.areaJoin(w, r, rest)
	}
	if r.Method == http.MethodDelete {
		req := &wire.AreaRequest{Datacenter: r.DC(), Op: wire.AreaDelete, Area: wire.Area{ID: id}, WriteRequest: r.WithToken()}
		return handler.WriteEmpty(w, a.Servers.Call(r, wire.MethodOperatorAreaApply, req, new(string)))
	}
	list, err := a.listAreas(r)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(list, func(area *wire.Area) bool { return area.ID == id })
	if i < 0 {
		return handler.Errorf(http.StatusNotFound, "%s: %.64s", wire.ErrNoArea, id)
	}
	if r.Method == http.MethodPut {
		return a.areaApply(w, r, wire.AreaUpdate, *list[i])
	}
	return a.writeAreas(w, r, list[i:i+1])
}

// areaApply creates or updates an area. An update starts from storedArea, and keeps the fields that the body does not have.
func (a *API) areaApply(w http.ResponseWriter, r *handler.Request, op string, storedArea wire.Area) error {
	req := &wire.AreaRequest{Datacenter: r.DC(), Op: op, Area: storedArea, WriteRequest: r.WithToken()}
	body := api.Area{RetryJoin: storedArea.RetryJoin, UseTLS: storedArea.UseTLS}
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	if body.ID != "" && body.ID != storedArea.ID {
		return handler.Errorf(http.StatusBadRequest, "the ID in the body must be empty, or match the network area's ID")
	}
	req.Area.PeerDatacenter = cmp.Or(body.PeerDatacenter, storedArea.PeerDatacenter)
	req.Area.RetryJoin, req.Area.UseTLS = body.RetryJoin, body.UseTLS
	var reply struct{ ID string }
	if err := a.Servers.Call(r, wire.MethodOperatorAreaApply, req, &reply.ID); err != nil {
		return err
	}
	return r.WriteJSON(w, reply)
}

func (a *API) areaMembers(w http.ResponseWriter, r *handler.Request, id string) error {
	if r.Method != http.MethodGet {
		return handler.MethodNotAllowed(r.Method)
	}
	var reply wire.AreaMembersReply
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodOperatorAreaMembers, &wire.AreaSpecificRequest{Datacenter: r.DC(), ID: id}, &reply); err != nil {
		return err
	}
	type member struct {
		ID, Name, Addr string
		Port           uint16
		Datacenter     string
		Role           string
		Build          string
		Protocol       int
		Status         string
		RTT            time.Duration // in nanoseconds; negative if it is unknown
	}
	out := []member{}
	for _, m := range reply.Members {
		protocol, _ := strconv.Atoi(m.Protocol) // 0 if it is not a number
		out = append(out, member{m.ID, m.Name, m.Addr, m.Port, m.Datacenter, "server", m.Build, protocol, m.Status, m.RTT})
	}
	return r.WriteJSON(w, out)
}

func (a *API) areaJoin(w http.ResponseWriter, r *handler.Request, id string) error {
	if r.Method != http.MethodPut {
		return handler.MethodNotAllowed(r.Method)
	}
	req := &wire.AreaSpecificRequest{Datacenter: r.DC(), ID: id, QueryOptions: wire.QueryOptions{Token: r.Token()}}
	if err := r.DecodeValue(w, "Request decode failed", &req.Addresses); err != nil {
		return err
	}
	var reply wire.AreaJoinReply
	if err := a.Servers.Call(r, wire.MethodOperatorAreaJoin, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, reply.Joined)
}
