package telemetry

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
)

// promSink keeps the series that Prometheus scrapes. They are the same as in the sink of go-metrics, which takes 70 kB for each summary,
// even an empty one, and allocates for each value.
type promSink struct {
	retention time.Duration
	process   prometheus.Gatherer // the metrics go_* and process_*

	mu       sync.Mutex // guards the fields below
	families map[string]*family
}

// family has the series of one metric name.
type family struct {
	name, help string
	kind       kind
	series     map[string]*promSeries // by their labels, as appendLabelKey writes them
}

type promSeries struct {
	labels     []*dto.LabelPair // sorted by name; never changed
	predefined bool             // never expires
	updated    time.Time
	value      float64 // the value of a gauge, or the sum of all values
	count      uint64
	recent     *window // nil unless it is a summary with recent values
}

var promTypes = [...]dto.MetricType{counter: dto.MetricType_COUNTER, gauge: dto.MetricType_GAUGE, sample: dto.MetricType_SUMMARY}

func newPromSink(retention time.Duration) *promSink {
	process := prometheus.NewRegistry()
	process.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return &promSink{retention: retention, process: process, families: map[string]*family{}}
}

// define adds a series that exists from the first scrape on. It must be called before the first scrape.
func (p *promSink) define(k kind, key []string, labels []metrics.Label, help string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f, s := p.findOrAddLocked(k, key, labels)
	f.help, s.predefined = help, true
}

// record adds a value. It drops the value if the name belongs to another kind of metric, or if a counter would go down.
func (p *promSink) record(k kind, key []string, v float32, labels []metrics.Label) {
	if k == counter && v < 0 {
		return
	}
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	_, s := p.findOrAddLocked(k, key, labels)
	if s == nil {
		return
	}
	s.updated = now
	switch k {
	case gauge:
		s.value = float64(v)
	case counter:
		s.value += float64(v)
	case sample:
		s.value += float64(v)
		s.count++
		if s.recent == nil {
			s.recent = new(window)
		}
		s.recent.add(now, v)
	}
}

// findOrAddLocked returns a series and its family. The series is nil if the family is of another kind.
func (p *promSink) findOrAddLocked(k kind, key []string, labels []metrics.Label) (*family, *promSeries) {
	text := appendName(make([]byte, 0, 128), key) // stays on the stack
	f := p.families[string(text)]
	if f == nil {
		name := string(text)
		f = &family{name: name, help: name, kind: k, series: map[string]*promSeries{}}
		p.families[name] = f
	}
	if f.kind != k {
		return f, nil
	}
	sorted := append(make([]metrics.Label, 0, 4), labels...) // stays on the stack too
	slices.SortFunc(sorted, func(a, b metrics.Label) int { return strings.Compare(a.Name, b.Name) })
	text = appendLabelKey(text[:0], sorted)
	s := f.series[string(text)]
	if s == nil {
		s = new(promSeries)
		for _, label := range sorted {
			s.labels = append(s.labels, &dto.LabelPair{Name: new(label.Name), Value: new(label.Value)})
		}
		f.series[string(text)] = s
	}
	return f, s
}

// appendName appends the name that go-metrics gives a metric in Prometheus.
func appendName(b []byte, key []string) []byte {
	for i, part := range key {
		if i > 0 {
			b = append(b, '_')
		}
		b = append(b, part...)
	}
	for i, c := range b {
		switch c {
		case ' ', '.', '=', '-', '/':
			b[i] = '_'
		}
	}
	return b
}

// appendLabelKey appends a text that identifies a list of labels. Its separator cannot occur in UTF-8.
func appendLabelKey(b []byte, labels []metrics.Label) []byte {
	for _, label := range labels {
		b = append(append(b, label.Name...), 0xff)
		b = append(append(b, label.Value...), 0xff)
	}
	return b
}

// Gather implements prometheus.Gatherer. With an error, some metrics of the process are missing.
func (p *promSink) Gather() ([]*dto.MetricFamily, error) {
	families, err := p.process.Gather()
	families = append(families, p.gatherOwn(time.Now())...)
	slices.SortFunc(families, func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })
	return families, err
}

// gatherOwn returns the series of the sink. It removes those that have had no value for the retention time.
func (p *promSink) gatherOwn(now time.Time) []*dto.MetricFamily {
	p.mu.Lock()
	defer p.mu.Unlock()
	families := make([]*dto.MetricFamily, 0, len(p.families))
	var keys []string
	for _, f := range p.families {
		maps.DeleteFunc(f.series, func(_ string, s *promSeries) bool { return !s.predefined && now.Sub(s.updated) > p.retention })
		if len(f.series) == 0 {
			continue
		}
		keys = slices.AppendSeq(keys[:0], maps.Keys(f.series))
		slices.Sort(keys)
		out := &dto.MetricFamily{Name: &f.name, Help: &f.help, Type: &promTypes[f.kind], Metric: make([]*dto.Metric, len(keys))}
		for i, key := range keys {
			out.Metric[i] = f.series[key].metric(f.kind, now)
		}
		families = append(families, out)
	}
	return families
}

func (s *promSeries) metric(k kind, now time.Time) *dto.Metric {
	m := &dto.Metric{Label: s.labels}
	switch k {
	case counter:
		m.Counter = &dto.Counter{Value: new(s.value)}
	case gauge:
		m.Gauge = &dto.Gauge{Value: new(s.value)}
	case sample:
		if now.Sub(s.updated) > windowTime {
			s.recent = nil
		}
		m.Summary = &dto.Summary{SampleCount: new(s.count), SampleSum: new(s.value), Quantile: make([]*dto.Quantile, len(quantiles))}
		values := s.recent.quantiles(now)
		for i := range values {
			m.Summary.Quantile[i] = &dto.Quantile{Quantile: &quantiles[i], Value: &values[i]}
		}
	}
	return m
}
