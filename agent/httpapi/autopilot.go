package httpapi

import (
	"errors"
	"net/http"
	"strconv"
	"time"

	"lictor/rpc/wire"
)

// duration is a time.Duration that is encoded as text.
type duration time.Duration

func (d duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// autopilotConfig is the autopilot configuration in the format of the API.
type autopilotConfig struct {
	CleanupDeadServers      bool
	LastContactThreshold    duration
	MaxTrailingLogs         uint64
	MinQuorum               uint
	ServerStabilizationTime duration
	RedundancyZoneTag       string
	DisableUpgradeMigration bool
	UpgradeVersionTag       string
	wire.RaftIndex
}

func (a *API) autopilotConfiguration(w http.ResponseWriter, r *request) error {
	if r.Method == http.MethodPut {
		return a.autopilotSet(w, r)
	}
	var c wire.AutopilotConfig
	if err := a.readOnce(r, wire.MethodOperatorAutopilotGetConfiguration, a.ofDatacenter(r), &c); err != nil {
		return err
	}
	return a.writeJSON(w, r, autopilotConfig{
		c.CleanupDeadServers, duration(c.LastContactThreshold), c.MaxTrailingLogs, c.MinQuorum, duration(c.ServerStabilizationTime),
		c.RedundancyZoneTag, c.DisableUpgradeMigration, c.UpgradeVersionTag, c.RaftIndex,
	})
}

// autopilotSet replaces the whole configuration. Fields that are missing in the body get
// their defaults and do not keep their old values.
func (a *API) autopilotSet(w http.ResponseWriter, r *request) error {
	req := &wire.AutopilotSetConfigRequest{Datacenter: r.dc(), WriteRequest: r.withToken(), Config: wire.AutopilotConfig{
		CleanupDeadServers: true, LastContactThreshold: 200 * time.Millisecond, MaxTrailingLogs: 250, ServerStabilizationTime: 10 * time.Second,
	}}
	c := &req.Config
	if err := decodeBody(w, r, c); err != nil {
		return err
	}
	if c.MinQuorum > maxQuorum {
		return decodeFailed(errors.New(`key "MinQuorum" is more than any cluster has`))
	}
	c.RaftIndex = wire.RaftIndex{}
	if r.q.has("cas") {
		index, err := strconv.ParseUint(r.q.get("cas"), 10, 64)
		if err != nil {
			return failure(http.StatusBadRequest, "Error parsing cas value: %.100s", err)
		}
		req.CAS, c.ModifyIndex = true, index
	}
	var done bool
	if err := a.callServers(r, wire.MethodOperatorAutopilotSetConfiguration, req, &done); err != nil {
		return err
	}
	return a.writeBool(w, r, done)
}

// maxQuorum is the maximum of min_quorum. No cluster has that many servers.
const maxQuorum = 1 << 16

// autopilotHealth answers with the health of the servers. The status is 429 if a server
// is not healthy.
func (a *API) autopilotHealth(w http.ResponseWriter, r *request) error {
	var reply wire.AutopilotHealth
	if err := a.readOnce(r, wire.MethodOperatorServerHealth, a.ofDatacenter(r), &reply); err != nil {
		return err
	}
	type shown struct {
		ID          string
		Name        string
		Address     string
		SerfStatus  string
		Version     string
		Leader      bool
		LastContact duration
		LastTerm    uint64
		LastIndex   uint64
		Healthy     bool
		Voter       bool
		StableSince time.Time
		DiskFull    bool `json:",omitempty"`
	}
	out := struct {
		Healthy          bool
		FailureTolerance int
		Servers          []shown
	}{reply.Healthy, reply.FailureTolerance, make([]shown, 0, len(reply.Servers))}
	for _, s := range reply.Servers {
		out.Servers = append(out.Servers, shown{
			s.ID, s.Name, s.Address, s.SerfStatus.String(), s.Version, s.Leader, duration(s.LastContact), s.LastTerm, s.LastIndex,
			s.Healthy, s.Voter, s.StableSince.UTC(), s.DiskFull,
		})
	}
	code := http.StatusOK
	if !reply.Healthy {
		code = http.StatusTooManyRequests
	}
	return a.writeStatus(w, r, code, out)
}

func (a *API) autopilotState(w http.ResponseWriter, r *request) error {
	var reply wire.AutopilotState
	if err := a.readOnce(r, wire.MethodOperatorAutopilotState, a.ofDatacenter(r), &reply); err != nil {
		return err
	}
	type shown struct {
		ID          string
		Name        string
		Address     string
		NodeStatus  string
		Version     string
		LastContact duration
		LastTerm    uint64
		LastIndex   uint64
		Healthy     bool
		StableSince time.Time
		ReadReplica bool
		Status      string
		Meta        map[string]string
		NodeType    string
	}
	servers := make(map[string]shown, len(reply.Servers))
	for id, s := range reply.Servers {
		servers[id] = shown{
			s.ID, s.Name, s.Address, s.NodeStatus, s.Version, duration(s.LastContact), s.LastTerm, s.LastIndex, s.Healthy,
			s.StableSince.UTC(), s.ReadReplica, s.Status, s.Meta, s.NodeType,
		}
	}
	return a.writeJSON(w, r, struct {
		Healthy                    bool
		FailureTolerance           int
		OptimisticFailureTolerance int
		Servers                    map[string]shown
		Leader                     string
		Voters                     []string
	}{reply.Healthy, reply.FailureTolerance, reply.OptimisticFailureTolerance, servers, reply.Leader, reply.Voters})
}
