package telemetry

import (
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-metrics"
)

// cleaner is a metrics.MetricSink that sanitizes metrics and passes them on to the other sinks. Names of events, nodes
// and services are untrusted input. They must not break a sink, or create an unbounded number of metrics.
type cleaner struct {
	sinks metrics.FanoutSink
	prom  *promSink // nil while Prometheus is off
	host  string    // the name of this machine, if it is part of the names of gauges
}

// hasUntrustedName reports whether key is one of Serf's per-name counters for events or queries, whose names are
// untrusted input. It returns false for the total counters.
func hasUntrustedName(key []string) bool {
	i := slices.Index(key, "serf")
	if i < 0 || len(key) <= i+2 {
		return false
	}
	return key[i+1] == "events" || key[i+1] == "queries"
}

// validLabels returns the labels with invalid UTF-8 replaced in their values, so that all sinks accept them.
func validLabels(labels []metrics.Label) []metrics.Label {
	broken := func(l metrics.Label) bool { return !utf8.ValidString(l.Value) }
	if !slices.ContainsFunc(labels, broken) {
		return labels
	}
	labels = slices.Clone(labels)
	for i, l := range labels {
		labels[i].Value = strings.ToValidUTF8(l.Value, "\uFFFD")
	}
	return labels
}

// SetGauge implements metrics.MetricSink.
func (c *cleaner) SetGauge(key []string, v float32) { c.SetGaugeWithLabels(key, v, nil) }

// SetGaugeWithLabels implements metrics.MetricSink. NaN means that a gauge has no value, and is sent only to
// Prometheus. Prometheus also gets each gauge under its name without the host name, because the predefined gauges are
// named that way.
func (c *cleaner) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	labels = validLabels(labels)
	if !math.IsNaN(float64(v)) {
		c.sinks.SetGaugeWithLabels(key, v, labels)
	}
	if c.prom == nil {
		return
	}
	c.prom.record(gauge, key, v, labels)
	if short := withoutHost(key, c.host); len(short) < len(key) {
		c.prom.record(gauge, short, v, labels)
	}
}

// EmitKey implements metrics.MetricSink.
func (c *cleaner) EmitKey(key []string, v float32) { c.sinks.EmitKey(key, v) }

// IncrCounter implements metrics.MetricSink.
func (c *cleaner) IncrCounter(key []string, v float32) { c.IncrCounterWithLabels(key, v, nil) }

// IncrCounterWithLabels implements metrics.MetricSink.
func (c *cleaner) IncrCounterWithLabels(key []string, v float32, labels []metrics.Label) {
	if hasUntrustedName(key) {
		return
	}
	labels = validLabels(labels)
	c.sinks.IncrCounterWithLabels(key, v, labels)
	if c.prom != nil {
		c.prom.record(counter, key, v, labels)
	}
}

// AddSample implements metrics.MetricSink.
func (c *cleaner) AddSample(key []string, v float32) { c.AddSampleWithLabels(key, v, nil) }

// AddSampleWithLabels implements metrics.MetricSink.
func (c *cleaner) AddSampleWithLabels(key []string, v float32, labels []metrics.Label) {
	labels = validLabels(labels)
	c.sinks.AddSampleWithLabels(key, v, labels)
	if c.prom != nil {
		c.prom.record(sample, key, v, labels)
	}
}
