package telemetry

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/sleep"
)

// interval is the time over which Memory adds up the metrics.
const interval = 10 * time.Second

// Memory is the sink that the HTTP API reads. It allocates once for each metric and interval. The zero value is ready to use.
//
// It gives the same summaries as metrics.InmemSink, which allocates up to 15 times for each value, only to build its name. That would add
// 2 µs (3 %) to the processor time of a KV read, and 12 µs (6 %) to that of a KV write, for which three servers report 11 values.
// InmemSink also creates a channel for each interval, so it crashes tests that report metrics both inside and outside a synctest bubble.
type Memory struct {
	mu                sync.Mutex // guards the fields below, and the totals of the present interval
	current, previous *totals    // nil until there has been such an interval
}

// totals has the metrics of one interval. After its end, they do not change and need no lock.
type totals struct {
	start  time.Time
	byKind [numKinds]map[string]*series // by the result of appendID
}

type seriesKind int

const (
	gaugeSeries seriesKind = iota
	counterSeries
	sampleSeries
	numKinds
)

// series has the values of one metric with one set of labels.
type series struct {
	name   string
	labels []metrics.Label
	last   float32
	metrics.AggregateSample
}

// The methods below implement metrics.MetricSink. No part of the agent calls EmitKey.

func (m *Memory) EmitKey([]string, float32)           {}
func (m *Memory) SetGauge(key []string, v float32)    { m.record(gaugeSeries, key, v, nil) }
func (m *Memory) IncrCounter(key []string, v float32) { m.record(counterSeries, key, v, nil) }
func (m *Memory) AddSample(key []string, v float32)   { m.record(sampleSeries, key, v, nil) }

func (m *Memory) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	m.record(gaugeSeries, key, v, labels)
}

func (m *Memory) IncrCounterWithLabels(key []string, v float32, labels []metrics.Label) {
	m.record(counterSeries, key, v, labels)
}

func (m *Memory) AddSampleWithLabels(key []string, v float32, labels []metrics.Label) {
	m.record(sampleSeries, key, v, labels)
}

func (m *Memory) record(kind seriesKind, key []string, v float32, labels []metrics.Label) {
	id := appendID(make([]byte, 0, 128), key, labels) // stays on the stack
	value := float64(v)
	m.mu.Lock()
	defer m.mu.Unlock()
	byID := m.advanceLocked().byKind[kind]
	s := byID[string(id)]
	if s == nil {
		s = &series{name: string(appendID(nil, key, nil)), labels: labels}
		s.Min, s.Max = value, value
		byID[string(id)] = s
	}
	if kind == gaugeSeries {
		s.last, s.labels = v, labels
		return
	}
	s.Count++
	s.Sum += value
	s.SumSq += value * value
	s.Min, s.Max = min(s.Min, value), max(s.Max, value)
}

// appendID appends a text such as "api.http;method=GET". Spaces become underscores.
func appendID(id []byte, key []string, labels []metrics.Label) []byte {
	for i, part := range key {
		if i > 0 {
			id = append(id, '.')
		}
		id = append(id, part...)
	}
	for _, label := range labels {
		id = append(append(id, ';'), label.Name...)
		id = append(append(id, '='), label.Value...)
	}
	for i, c := range id {
		if c == ' ' {
			id[i] = '_'
		}
	}
	return id
}

// advanceLocked returns the totals of the present interval. Intervals follow the wall clock, also if it is set back.
func (m *Memory) advanceLocked() *totals {
	const seconds = int64(interval / time.Second)
	start := time.Now().Unix() / seconds * seconds
	if m.current == nil || m.current.start.Unix() != start {
		m.previous, m.current = m.current, &totals{start: time.Unix(start, 0)}
		for kind := range numKinds {
			m.current.byKind[kind] = map[string]*series{}
		}
	}
	return m.current
}

// Summary returns the metrics of the last complete interval, or those of the first interval while it lasts. The caller must not change
// their labels.
func (m *Memory) Summary() metrics.MetricsSummary {
	m.mu.Lock()
	present := m.advanceLocked()
	complete := m.previous
	if complete == nil {
		defer m.mu.Unlock()
		return present.summary()
	}
	m.mu.Unlock()
	return complete.summary()
}

// NextSummary waits for the end of the present interval, and returns its metrics. It returns false if ctx ends first.
func (m *Memory) NextSummary(ctx context.Context) (metrics.MetricsSummary, bool) {
	present := func() *totals {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.advanceLocked()
	}
	awaited := present()
	for present() == awaited {
		if !sleep.For(ctx, time.Until(awaited.start.Add(interval))) {
			return metrics.MetricsSummary{}, false
		}
	}
	return awaited.summary(), true
}

func (t *totals) summary() metrics.MetricsSummary {
	return metrics.MetricsSummary{
		Timestamp:       t.start.UTC().String(),
		Gauges:          sortedByID(t.byKind[gaugeSeries], (*series).asGauge),
		PrecisionGauges: []metrics.PrecisionGaugeValue{},
		Points:          []metrics.PointValue{},
		Counters:        sortedByID(t.byKind[counterSeries], (*series).asSampled),
		Samples:         sortedByID(t.byKind[sampleSeries], (*series).asSampled),
	}
}

func sortedByID[V any](byID map[string]*series, convert func(s *series, id string) V) []V {
	values := make([]V, 0, len(byID))
	ids := slices.AppendSeq(make([]string, 0, len(byID)), maps.Keys(byID))
	slices.Sort(ids)
	for _, id := range ids {
		values = append(values, convert(byID[id], id))
	}
	return values
}

func (s *series) asGauge(id string) metrics.GaugeValue {
	return metrics.GaugeValue{Name: s.name, Hash: id, Value: s.last, DisplayLabels: s.labelsByName()}
}

func (s *series) asSampled(id string) metrics.SampledValue {
	sums := s.AggregateSample
	sums.Rate = sums.Sum / interval.Seconds()
	stddev := sums.Stddev()
	if math.IsNaN(stddev) { // rounding can make the variance of equal values negative, and JSON has no NaN
		stddev = 0
	}
	return metrics.SampledValue{Name: s.name, Hash: id, AggregateSample: &sums, Mean: sums.Mean(), Stddev: stddev, DisplayLabels: s.labelsByName()}
}

// noLabels is never changed.
var noLabels = map[string]string{}

func (s *series) labelsByName() map[string]string {
	if len(s.labels) == 0 {
		return noLabels
	}
	byName := make(map[string]string, len(s.labels))
	for _, label := range s.labels {
		byName[label.Name] = label.Value
	}
	return byName
}
