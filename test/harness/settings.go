package harness

import (
	"encoding/json"
	"maps"
	"testing"
)

// Keys are the keys of a configuration file, or of another JSON object, with their values.
type Keys = map[string]any

// Configure gives an agent one configuration file made of these keys.
func Configure(t testing.TB, a *Agent, parts ...Keys) {
	t.Helper()
	all := Keys{}
	for _, p := range parts {
		maps.Copy(all, p)
	}
	b, err := json.MarshalIndent(all, "", "  ")
	Must(t, err)
	Must(t, a.Config(map[string][]byte{"agent.json": b}))
}

// Gossip keys that differ from GossipKey.
const (
	OtherGossipKey = "HKiPFfpCLHZgLGXdxRBDAwbhDYjfjQGm3R3dFEtIY2c="
	ThirdGossipKey = "cg8StVXbQJ0gPvMd9o7yrg=="
)

// RootToken is the secret of the management token in clusters with access control.
const RootToken = "9f3c0a52-6b1e-4c7d-8e2f-5a4b3c2d1e0f"

// TLSFiles are the keys that name the files that PutTLSFiles puts into an agent's folder.
var TLSFiles = Keys{"ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem"}

// VerifyKeys returns the three verify settings of the guide.
func VerifyKeys(incoming, outgoing, hostname bool) Keys {
	return Keys{"verify_incoming": incoming, "verify_outgoing": outgoing, "verify_server_hostname": hostname}
}

// QuickProbes has agents suspect at once that another one is gone. It has five seconds to contradict, which outlasts a stall.
var QuickProbes = Keys{
	"gossip_lan": Keys{"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 16},
	"gossip_wan": Keys{"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 16},
}

// SteadyLeader has a leader outlast the pauses of a busy machine. One that ends is still replaced at once, because its port refuses
// connections. Calls wait while two elections follow each other.
var SteadyLeader = Keys{"performance": Keys{"raft_multiplier": 5, "leave_drain_time": "100ms", "rpc_hold_timeout": "20s"}}

// LongLease is SteadyLeader for tests that change the CA. Each new certificate makes the leader connect to its followers again. On a
// busy machine that takes longer than the lease of SteadyLeader.
var LongLease = Keys{"performance": Keys{"raft_multiplier": 10, "leave_drain_time": "100ms", "rpc_hold_timeout": "20s"}}

// AreaKeys are the settings of servers that are linked by network areas alone.
var AreaKeys = Keys{
	"ports": Keys{"serf_wan": -1}, "retry_interval_wan": "500ms",
	"gossip_wan": Keys{"gossip_interval": "100ms", "probe_interval": "500ms", "probe_timeout": "300ms", "suspicion_mult": 10},
}

// UseDefaultTimers sets DefaultTimers for agents that have not started yet.
func UseDefaultTimers(agents ...*Agent) {
	for _, a := range agents {
		a.DefaultTimers = true
	}
}

// ShortenRPCHold has an agent give up an RPC that cannot work sooner than by default.
func ShortenRPCHold(a *Agent) {
	a.Set(Keys{"performance": Keys{"rpc_hold_timeout": "500ms", "leave_drain_time": "100ms"}})
}
