// Package local has the HTTP handlers under /v1/agent, which this agent answers itself: its state, members, log, metrics and tokens, and
// the services and checks that are registered with it. The routes there for certificates and encryption are in package trust.
//
// No server checks the token of these requests. If the table of routes does not name the permission, the handler checks it.
package local

import (
	"context"
	"encoding/json"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"
	"github.com/prometheus/client_golang/prometheus"

	"lictor/agent/acl/tokens"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// API has the handlers. Set its exported fields before the first request, and never change them.
type API struct {
	Datacenter string // this agent's
	Node       string // this agent's name
	Agent      Agent
	Log        hclog.Logger
	Summaries  Metrics
	Prometheus prometheus.Gatherer // nil: off

	members memberCache
}

// Agent is the part of the agent that the handlers need. Its methods may be called from any goroutine.
type Agent interface {
	Self() Self
	Stats() map[string]map[string]string
	Members(kind gossip.Kind) []serf.Member
	LocalMember() serf.Member
	Join(ctx context.Context, addrs []string, kind gossip.Kind) (int, error)
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, token, node string, prune bool, kind gossip.Kind) error
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Monitor(level string, json bool) (*logs.Stream, error)
	// Registry returns the services and checks that were registered with this agent.
	Registry() *registry.Registry
	// SetToken changes the token in a slot. An empty secret clears the slot.
	SetToken(slot tokens.Slot, secret string) error
}

// Self is the part of the answer of /v1/agent/self that no other method of Agent returns.
type Self struct {
	Config      SelfConfig
	DebugConfig json.RawMessage // without secrets
	Coord       *coordinate.Coordinate
	Meta        map[string]string
}

// SelfConfig is the part of the configuration that the answer shows separately.
type SelfConfig struct {
	Datacenter        string
	PrimaryDatacenter string
	NodeName          string
	NodeID            string
	Revision          string
	Server            bool
	Version           string // the Consul release whose API this is
	Lictor            string // the version of Lictor
	BuildDate         string
}

// Metrics has the metrics of the agent, added up over intervals.
type Metrics interface {
	// Summary returns the last interval.
	Summary() metrics.MetricsSummary
	// NextSummary waits for the end of the present interval. It returns false if ctx ends first.
	NextSummary(ctx context.Context) (metrics.MetricsSummary, bool)
}
