// Package telemetry sends the metrics of an agent to the configured sinks: to memory for the HTTP API, to Prometheus,
// and to statsd, statsite and DogStatsD servers.
//
// The parts of the agent, and the libraries for gossip and Raft, report their metrics to package
// go-metrics. The names are those that Consul documents, so that dashboards for it work. The list is in documented.go.
package telemetry

import (
	"fmt"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"

	"lictor/agent/config"
	"lictor/version"
)

// GaugeInterval is how often gauges are set again, so that every interval of the in-memory metrics has a value. Reading
// the runtime.* metrics stops the world each time.
const GaugeInterval = interval / 2

// Sinks holds the destinations of this agent's metrics.
type Sinks struct {
	Memory    *Memory
	Dogstatsd *Dogstatsd // nil without dogstatsd_addr

	global *metrics.Metrics
	prom   *promSink // nil while prometheus_retention_time is 0
}

// Agent identifies the agent that the metrics belong to.
type Agent struct {
	Node, Datacenter string
	Server           bool
}

// Open opens the metric sinks and makes them global for the process, because the libraries report to the global sinks.
// Unreachable receivers are reported to log.
func Open(cfg config.Telemetry, agent Agent, log hclog.Logger) (*Sinks, error) {
	t := &Sinks{Memory: &Memory{}}
	out := &cleaner{sinks: metrics.FanoutSink{t.Memory}}
	mc := metrics.DefaultConfig(cfg.Prefix)
	// As in Consul, the names of gauges contain the host name only if the metrics have a receiver. The prefix filter sees these names.
	hasReceiver := cfg.StatsdAddr != "" || cfg.StatsiteAddr != "" || cfg.DogstatsdAddr != "" || cfg.PrometheusRetention > 0
	mc.EnableHostname = hasReceiver && !cfg.DisableHostname
	switch {
	case mc.EnableHostname:
		out.host = mc.HostName
	case !cfg.DisableHostname && mc.HostName != "":
		out.sinks[0] = alsoWithHost{t.Memory, cfg.Prefix, mc.HostName}
	}
	if cfg.StatsdAddr != "" {
		s, err := metrics.NewStatsdSinkWithLogger(cfg.StatsdAddr, newFailureLog(log, "statsd_address"))
		if err != nil {
			return nil, fmt.Errorf("telemetry.statsd_address: %w", err)
		}
		out.sinks = append(out.sinks, absoluteGauges{s})
	}
	if cfg.StatsiteAddr != "" {
		s, err := metrics.NewStatsiteSinkWithLogger(cfg.StatsiteAddr, newFailureLog(log, "statsite_address"))
		if err != nil {
			return nil, fmt.Errorf("telemetry.statsite_address: %w", err)
		}
		out.sinks = append(out.sinks, absoluteGauges{s})
	}
	if cfg.DogstatsdAddr != "" {
		t.Dogstatsd = &Dogstatsd{addr: cfg.DogstatsdAddr, tags: cfg.DogstatsdTags, noRetry: !cfg.RetryFailedConfiguration,
			log: newFailureLog(log, "dogstatsd_addr")}
		out.sinks = append(out.sinks, hostless{t.Dogstatsd, out.host})
	}
	if cfg.PrometheusRetention > 0 {
		t.prom = newPromSink(cfg.PrometheusRetention)
		t.prom.defineDocumented(cfg.Prefix, agent)
		out.prom = t.prom
	}
	mc.EnableRuntimeMetrics = false // see Measure
	mc.FilterDefault = cfg.FilterDefault
	mc.AllowedPrefixes, mc.BlockedPrefixes = cfg.AllowedPrefixes, cfg.BlockedPrefixes
	var err error
	if t.global, err = metrics.NewGlobal(mc, out); err != nil {
		return nil, fmt.Errorf("telemetry: %w", err)
	}
	if err := forwardArmon(); err != nil { // for libraries that use the old import path of go-metrics
		return nil, fmt.Errorf("telemetry: %w", err)
	}
	if agent.Server {
		NotLeading()
	}
	t.Measure()
	return t, nil
}

var versionLabels = []metrics.Label{{Name: "version", Value: version.Level}, {Name: "pre_release", Value: ""}}

// Measure sets the gauges about the process. The caller calls it every GaugeInterval, and never twice
// at the same time. The library could do it, but begins only after the first interval.
func (t *Sinks) Measure() {
	if t.global != metrics.Default() {
		return // a test runs several agents in this process, and only the last one gets its metrics
	}
	t.global.SetGaugeWithLabels([]string{"version"}, 1, versionLabels)
	t.global.EmitRuntimeStats()
}

// Gatherer returns the source of the metrics for Prometheus, or nil if Prometheus is off.
func (t *Sinks) Gatherer() prometheus.Gatherer {
	if t.prom == nil {
		return nil // returning t.prom would give an interface that is not nil
	}
	return t.prom
}

// filterMu guards the prefix filter, which all agents of the process share.
var filterMu sync.Mutex

// Reload applies the prefix filter, the only part of telemetry that can change while the agent
// runs.
func (t *Sinks) Reload(cfg config.Telemetry) {
	filterMu.Lock()
	defer filterMu.Unlock()
	metrics.UpdateFilter(cfg.AllowedPrefixes, cfg.BlockedPrefixes)
}
