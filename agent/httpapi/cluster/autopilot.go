package cluster

import (
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// AutopilotConfiguration serves /v1/operator/autopilot/configuration.
func (a *API) AutopilotConfiguration(w http.ResponseWriter, r *handler.Request) error {
	if r.Method == http.MethodPut {
		return a.autopilotSet(w, r)
	}
	var c wire.AutopilotConfig
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodOperatorAutopilotGetConfiguration, r.DatacenterRequest(), &c); err != nil {
		return err
	}
	return r.WriteJSON(w, api.AutopilotConfiguration{
		CleanupDeadServers: c.CleanupDeadServers, LastContactThreshold: api.NewReadableDuration(c.LastContactThreshold),
		MaxTrailingLogs: c.MaxTrailingLogs, MinQuorum: c.MinQuorum,
		ServerStabilizationTime: api.NewReadableDuration(c.ServerStabilizationTime),
		RedundancyZoneTag:       c.RedundancyZoneTag, DisableUpgradeMigration: c.DisableUpgradeMigration,
		UpgradeVersionTag: c.UpgradeVersionTag, CreateIndex: c.CreateIndex, ModifyIndex: c.ModifyIndex,
	})
}

// autopilotSet replaces the whole configuration. Fields that are missing in the body get
// their defaults and do not keep their old values.
func (a *API) autopilotSet(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.AutopilotSetConfigRequest{Datacenter: r.DC(), WriteRequest: r.WithToken(), Config: wire.AutopilotConfig{
		CleanupDeadServers: true, LastContactThreshold: 200 * time.Millisecond, MaxTrailingLogs: 250,
		ServerStabilizationTime: 10 * time.Second,
	}}
	c := &req.Config
	if err := r.DecodeBody(w, c); err != nil {
		return err
	}
	if c.MinQuorum > maxQuorum {
		return handler.DecodeFailed(errors.New(`key "MinQuorum" is larger than any cluster`))
	}
	c.RaftIndex = wire.RaftIndex{}
	if r.Params.Has("cas") {
		index, err := strconv.ParseUint(r.Params.Get("cas"), 10, 64)
		if err != nil {
			return handler.Errorf(http.StatusBadRequest, "Error parsing cas value: %.100s", err)
		}
		req.CAS, c.ModifyIndex = true, index
	}
	var applied bool
	if err := a.Servers.Call(r, wire.MethodOperatorAutopilotSetConfiguration, req, &applied); err != nil {
		return err
	}
	return r.WriteBool(w, applied || !req.CAS) // servers of Consul set their reply only for ?cas
}

// maxQuorum is the maximum of min_quorum. No cluster has that many servers.
const maxQuorum = 1 << 16

// AutopilotHealth answers with the health of the servers. The status is 429 if a server
// is not healthy.
func (a *API) AutopilotHealth(w http.ResponseWriter, r *handler.Request) error {
	var reply wire.AutopilotHealth
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodOperatorServerHealth, r.DatacenterRequest(), &reply); err != nil {
		return err
	}
	type serverHealth struct {
		api.ServerHealth
		DiskFull bool `json:",omitempty"`
	}
	out := struct {
		Healthy          bool
		FailureTolerance int
		Servers          []serverHealth
	}{reply.Healthy, reply.FailureTolerance, make([]serverHealth, 0, len(reply.Servers))}
	for _, s := range reply.Servers {
		out.Servers = append(out.Servers, serverHealth{api.ServerHealth{
			ID: s.ID, Name: s.Name, Address: s.Address, SerfStatus: s.SerfStatus.String(), Version: s.Version, Leader: s.Leader,
			LastContact: api.NewReadableDuration(s.LastContact), LastTerm: s.LastTerm, LastIndex: s.LastIndex,
			Healthy: s.Healthy, Voter: s.Voter, StableSince: s.StableSince.UTC(),
		}, s.DiskFull})
	}
	code := http.StatusOK
	if !reply.Healthy {
		code = http.StatusTooManyRequests
	}
	return r.WriteStatus(w, code, out)
}

// AutopilotState serves GET /v1/operator/autopilot/state.
func (a *API) AutopilotState(w http.ResponseWriter, r *handler.Request) error {
	var reply wire.AutopilotState
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodOperatorAutopilotState, r.DatacenterRequest(), &reply); err != nil {
		return err
	}
	servers := make(map[string]api.AutopilotServer, len(reply.Servers))
	for id, s := range reply.Servers {
		servers[id] = api.AutopilotServer{
			ID: s.ID, Name: s.Name, Address: s.Address, NodeStatus: s.NodeStatus, Version: s.Version,
			LastContact: api.NewReadableDuration(s.LastContact), LastTerm: s.LastTerm, LastIndex: s.LastIndex,
			Healthy: s.Healthy, StableSince: s.StableSince.UTC(), ReadReplica: s.ReadReplica,
			Status: api.AutopilotServerStatus(s.Status), Meta: s.Meta, NodeType: api.AutopilotServerType(s.NodeType),
		}
	}
	return r.WriteJSON(w, api.AutopilotState{
		Healthy: reply.Healthy, FailureTolerance: reply.FailureTolerance, OptimisticFailureTolerance: reply.OptimisticFailureTolerance,
		Servers: servers, Leader: reply.Leader, Voters: reply.Voters,
	})
}
