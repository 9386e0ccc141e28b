package telemetry

import (
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-metrics"
)

// cleaner is a metrics.MetricSink that passes metrics on to the others. Names of events, nodes and
// services come from strangers. They must neither break a destination, nor make new metrics without
// end.
type cleaner struct {
	sinks metrics.FanoutSink
	prom  metrics.MetricSink // nil while Prometheus is off
	host  string             // the name of this machine, if it is part of the names of gauges
}

// namedByStrangers reports whether key is the counter that Serf keeps for each name of an event or
// a query. The counter for all of them stays.
func namedByStrangers(key []string) bool {
	i := slices.Index(key, "serf")
	return i >= 0 && len(key) > i+2 && (key[i+1] == "events" || key[i+1] == "queries")
}

// valid returns the labels with values that all destinations accept.
func valid(labels []metrics.Label) []metrics.Label {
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

// SetGaugeWithLabels implements metrics.MetricSink. Only Prometheus can have a gauge without a
// value, which is NaN. It gets each gauge without the name of this machine too: those that are
// defined from the start have no such name.
func (c *cleaner) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	labels = valid(labels)
	if !math.IsNaN(float64(v)) {
		c.sinks.SetGaugeWithLabels(key, v, labels)
	}
	if c.prom == nil {
		return
	}
	c.prom.SetGaugeWithLabels(key, v, labels)
	if short := withoutHost(key, c.host); len(short) < len(key) {
		c.prom.SetGaugeWithLabels(short, v, labels)
	}
}

// EmitKey implements metrics.MetricSink.
func (c *cleaner) EmitKey(key []string, v float32) { c.sinks.EmitKey(key, v) }

// IncrCounter implements metrics.MetricSink.
func (c *cleaner) IncrCounter(key []string, v float32) { c.IncrCounterWithLabels(key, v, nil) }

// IncrCounterWithLabels implements metrics.MetricSink.
func (c *cleaner) IncrCounterWithLabels(key []string, v float32, labels []metrics.Label) {
	if namedByStrangers(key) {
		return
	}
	labels = valid(labels)
	c.sinks.IncrCounterWithLabels(key, v, labels)
	if c.prom != nil {
		c.prom.IncrCounterWithLabels(key, v, labels)
	}
}

// AddSample implements metrics.MetricSink.
func (c *cleaner) AddSample(key []string, v float32) { c.AddSampleWithLabels(key, v, nil) }

// AddSampleWithLabels implements metrics.MetricSink.
func (c *cleaner) AddSampleWithLabels(key []string, v float32, labels []metrics.Label) {
	labels = valid(labels)
	c.sinks.AddSampleWithLabels(key, v, labels)
	if c.prom != nil {
		c.prom.AddSampleWithLabels(key, v, labels)
	}
}
