package httpapi

import (
	"lictor/agent/httpapi/access"
	"lictor/agent/httpapi/cluster"
	"lictor/agent/httpapi/data"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/local"
	"lictor/agent/httpapi/reads"
	"lictor/agent/httpapi/trust"
	"lictor/agent/httpapi/trust/leaf"
)

// subjects has the handlers that the table of routes names.
type subjects struct {
	local   local.API
	data    data.API
	access  access.API
	trust   trust.API
	cluster cluster.API
}

// newEnv returns what all requests share. The cache must exist.
func (a *API) newEnv() *handler.Env {
	cfg, d := &a.cfg, &a.cfg.Data
	return &handler.Env{
		Node: d.Node, Tokens: cfg.Backend, Memory: cfg.Memory, StallTimeout: cfg.StallTimeout,
		DefaultQueryTime: d.DefaultQueryTime, MaxQueryTime: d.MaxQueryTime, Pretty: cfg.Pretty,
		Servers: &handler.Servers{
			RPC: cfg.Backend.RPC, Datacenter: d.Datacenter,
			HoldTimeout: d.HoldTimeout, DiscoveryMaxStale: d.DiscoveryMaxStale, NoCache: d.NoCache, MaxResponse: d.MaxResponse,
			Stopping: a.stopping, DrainTimeout: cfg.DrainTimeout,
			Cache: a.cache, Sharer: &reads.Sharer{}, Pacer: &reads.Pacer{}, Encoders: reads.NewEncoders(),
		},
	}
}

// setUpSubjects gives each subject the settings and the parts of the agent that it needs.
func (a *API) setUpSubjects() {
	cfg, d, servers := &a.cfg, &a.cfg.Data, a.env.Servers
	a.local = local.API{
		Datacenter: d.Datacenter, Node: d.Node, Agent: cfg.Backend, Log: cfg.Log,
		Summaries: cfg.Metrics, Prometheus: cfg.Prometheus,
	}
	a.data = data.API{
		Node: d.Node, Servers: servers, AccessControl: cfg.Backend.AccessControl, Views: cfg.Views,
		KVMaxValueSize: d.KVMaxValueSize, MaxCheckOutput: d.MaxCheckOutput,
		CheckKeys: d.CheckKeys, DisablePathFilter: cfg.DisablePathFilter, TranslateWAN: d.TranslateWAN,
	}
	a.access = access.API{Servers: servers, FromOperator: a.fromOperator}
	a.trust = trust.API{
		Agent: cfg.Backend, Servers: servers, IsServer: func() bool { return cfg.Backend.Self().Config.Server },
		Leaves: leaf.New(leaf.Config{Datacenter: d.Datacenter, RPC: cfg.Backend.RPC, OnLimit: cfg.OnLimit}), Proofs: cfg.Proofs,
	}
	a.cluster = cluster.API{
		Node: d.Node, Agent: cfg.Backend, Servers: servers, Log: cfg.Log, StallTimeout: cfg.StallTimeout,
		OwnProblems: cfg.OwnProblems, KnownProblems: cfg.KnownProblems, UnansweredSince: cfg.UnansweredSince,
	}
}
