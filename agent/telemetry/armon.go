package telemetry

import (
	"time"

	armon "github.com/armon/go-metrics"
	"github.com/hashicorp/go-metrics"
)

// Raft reports its metrics to github.com/armon/go-metrics, the former import path of go-metrics, which has its own
// global sinks. A build tag would change that, but then a plain "go build" would silently lose these metrics.

// forwardArmon forwards the metrics from the old import path to go-metrics, which applies the prefix, the host name and
// the filter.
func forwardArmon() error {
	_, err := armon.NewGlobal(&armon.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, forwarder{})
	return err
}

// forwarder implements armon.MetricSink.
type forwarder struct{}

func (forwarder) EmitKey(key []string, v float32)     { metrics.EmitKey(key, v) }
func (forwarder) SetGauge(key []string, v float32)    { metrics.SetGauge(key, v) }
func (forwarder) IncrCounter(key []string, v float32) { metrics.IncrCounter(key, v) }
func (forwarder) AddSample(key []string, v float32)   { metrics.AddSample(key, v) }

func (forwarder) SetGaugeWithLabels(key []string, v float32, labels []armon.Label) {
	metrics.SetGaugeWithLabels(key, v, convertLabels(labels))
}

func (forwarder) IncrCounterWithLabels(key []string, v float32, labels []armon.Label) {
	metrics.IncrCounterWithLabels(key, v, convertLabels(labels))
}

func (forwarder) AddSampleWithLabels(key []string, v float32, labels []armon.Label) {
	metrics.AddSampleWithLabels(key, v, convertLabels(labels))
}

func convertLabels(labels []armon.Label) (converted []metrics.Label) {
	for _, label := range labels {
		converted = append(converted, metrics.Label(label))
	}
	return converted
}
