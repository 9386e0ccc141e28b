// Package cluster answers the RPC calls with which operators and agents inspect or change the cluster itself: its servers
// and their votes, network areas, user events, and the log of an agent. Package leader decides about the votes, and
// package areas runs the pools of the areas.
package cluster

import (
	"slices"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members/areas"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/internal/flight"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config has what the methods need. All fields are required, except Areas.
type Config struct {
	call.Server
	Node string // the name of this agent
	TLS  *tlsutil.Configurator

	LAN   *gossip.Pool
	Areas *areas.Set // nil means that there are no areas

	Operator Operator
	Access   *access.ACLSystem

	// Monitor opens a stream of this agent's own log.
	Monitor func(level string, json bool) (*logs.Stream, error)
	// Info describes this agent.
	Info func() wire.NodeStatus
}

// admin answers the methods. It is safe for concurrent use.
type admin struct {
	cfg   Config
	log   hclog.Logger
	calls *call.Methods

	diagnoses flight.Group[struct{}, wire.Problems]
}

// New adds the methods of this package to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) {
	e := &admin{cfg: cfg, log: cfg.Log, calls: calls}
	calls.Add(slices.Concat(e.statusMethods(), e.internalMethods(), e.operatorMethods(), e.areaMethods())...)
}
