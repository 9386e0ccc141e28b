//go:build !linux

package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

// processCollectors returns the collector of the metrics process_*.
func processCollectors() []prometheus.Collector {
	return []prometheus.Collector{collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})}
}

// readProcess does nothing, because the collector does its work.
func readProcess(func(k kind, name, help string, v float64)) {}
