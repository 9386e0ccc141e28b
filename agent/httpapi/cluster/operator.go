package cluster

import (
	"errors"
	"net/http"
	"time"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// StatusLeader serves GET /v1/status/leader.
func (a *API) StatusLeader(w http.ResponseWriter, r *handler.Request) error {
	var leader string // "" if there is no leader
	if err := a.Servers.Call(r, wire.MethodStatusLeader, &wire.DCSpecificRequest{Datacenter: r.DC()}, &leader); err != nil {
		return err
	}
	return r.WriteJSON(w, &leader)
}

// StatusPeers serves GET /v1/status/peers.
func (a *API) StatusPeers(w http.ResponseWriter, r *handler.Request) error {
	peers := []string{}
	if err := a.Servers.Call(r, wire.MethodStatusPeers, &wire.DCSpecificRequest{Datacenter: r.DC()}, &peers); err != nil {
		return err
	}
	return r.WriteJSON(w, &peers)
}

// RaftConfiguration serves GET /v1/operator/raft/configuration.
func (a *API) RaftConfiguration(w http.ResponseWriter, r *handler.Request) error {
	var reply wire.RaftConfiguration
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodOperatorRaftGetConfiguration, r.DatacenterRequest(), &reply); err != nil {
		return err
	}
	reply.Servers = handler.OrEmpty(reply.Servers)
	return r.WriteJSON(w, reply)
}

// RaftRemovePeer serves /v1/operator/raft/peer.
func (a *API) RaftRemovePeer(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.RaftRemovePeerRequest{
		Datacenter: r.DC(), ID: r.Params.Get("id"), Address: r.Params.Get("address"), WriteRequest: r.WithToken(),
	}
	method := wire.MethodOperatorRaftRemovePeerByID
	switch {
	case req.ID != "" && req.Address != "":
		return handler.Errorf(http.StatusBadRequest, "Must specify only one of ?id and ?address")
	case req.ID == "" && req.Address == "":
		return handler.Errorf(http.StatusBadRequest, "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove")
	case req.Address != "":
		method = wire.MethodOperatorRaftRemovePeerByAddress
	}
	return handler.WriteEmpty(w, a.Servers.Call(r, method, req, &wire.Empty{}))
}

// RaftTransferLeader serves POST /v1/operator/raft/transfer-leader.
func (a *API) RaftTransferLeader(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.TransferLeaderRequest{Datacenter: r.DC(), ID: r.Params.Get("id"), WriteRequest: r.WithToken()}
	var reply wire.TransferLeaderResponse
	err := a.Servers.Call(r, wire.MethodOperatorTransferLeader, req, &reply)
	if errors.Is(err, wire.ErrNoMethod) {
		return errors.New("this request reached a Consul server, which accepts it only from Consul agents: " +
			"send it to the leader's HTTP API")
	}
	if err != nil {
		return err
	}
	return r.WriteJSON(w, &reply)
}

// Usage answers with the numbers of nodes and services, in one datacenter or in
// all.
func (a *API) Usage(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.UsageRequest{Datacenter: r.DC(), Global: r.Params.Flag("global")}
	reply, err := a.Servers.Read[wire.UsageResponse](w, r, handler.DiscoveryRead, wire.MethodOperatorUsage, req)
	if err != nil {
		return err
	}
	type usage struct {
		Services                 int
		ServiceInstances         int
		ConnectServiceInstances  map[string]int
		BillableServiceInstances int
		Nodes                    int
	}
	out := make(map[string]usage, len(reply.Usage))
	for dc, u := range reply.Usage {
		if u.ConnectServiceInstances == nil {
			u.ConnectServiceInstances = map[string]int{}
		}
		out[dc] = usage{u.Services, u.ServiceInstances, u.ConnectServiceInstances, u.BillableServiceInstances, u.Nodes}
	}
	return r.WriteJSON(w, struct {
		Usage map[string]usage
		wire.QueryMeta
	}{out, reply.QueryMeta})
}

// Features lists the feature gates. This program has none, so it answers like a cluster of Consul
// whose leader has not set them up. The list never changes: a blocking query waits for all of its time.
func (a *API) Features(w http.ResponseWriter, r *handler.Request) error {
	index, wait, err := r.BlockingParams()
	if err != nil {
		return err
	}
	if index > 0 {
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
		}
	}
	h := w.Header()
	handler.SetMeta(h, handler.PlainRead, &wire.QueryMeta{KnownLeader: true})
	h.Set("X-Consul-Feature-Gates-Uninitialized", "true")
	return r.WriteJSON(w, []struct{}{})
}

// TakeoverFinish ends the takeover from Consul, so that the cluster may use the features that only Lictor has.
func (a *API) TakeoverFinish(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.FinishTakeoverRequest{Datacenter: r.DC(), WriteRequest: r.WithToken()}
	return handler.WriteEmpty(w, a.Servers.Call(r, wire.MethodTakeoverFinish, req, nil))
}
