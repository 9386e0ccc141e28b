package telemetry

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/common/expfmt"
)

// Prometheus is the sink that Prometheus scrapes. It has the same series as the sink of go-metrics. That one takes 70 kB for each
// summary, even an empty one, allocates for each value, and needs several times as long for a scrape.
type Prometheus struct {
	retention time.Duration
	library   prometheus.Gatherer // the metrics go_*, and on some systems process_*

	mu       sync.Mutex // guards the fields below
	families map[string]*family
	sorted   []*family // the same, by name; nil if it is outdated
	lastSize int       // of a scrape, in bytes
}

// family has the series of one metric name.
type family struct {
	name, help string
	kind       kind
	series     map[string]*promSeries // by their labels, as appendLabels writes them
}

type promSeries struct {
	predefined bool // never expires
	updated    time.Time
	value      float64 // the value of a gauge, or the sum of all values
	count      uint64
	recent     *window // nil unless it is a summary with recent values
}

var promTypes = [...]string{counter: "counter", gauge: "gauge", sample: "summary"}

func newPrometheus(retention time.Duration) *Prometheus {
	library := prometheus.NewRegistry()
	library.MustRegister(append(processCollectors(), collectors.NewGoCollector())...)
	return &Prometheus{retention: retention, library: library, families: map[string]*family{}}
}

// define adds a series that exists from the first scrape on.
func (p *Prometheus) define(k kind, key []string, labels []metrics.Label, help string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f, s := p.findOrAddLocked(k, key, labels)
	f.help, s.predefined = help, true
}

// set gives a counter or a gauge without labels its whole value.
func (p *Prometheus) set(k kind, name, help string, v float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f, s := p.findOrAddLocked(k, []string{name}, nil); s != nil {
		f.help, s.predefined, s.value = help, true, v
	}
}

// record adds a value. It drops the value if the name belongs to another kind of metric, or if a counter would go down.
func (p *Prometheus) record(k kind, key []string, v float32, labels []metrics.Label) {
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
func (p *Prometheus) findOrAddLocked(k kind, key []string, labels []metrics.Label) (*family, *promSeries) {
	text := appendName(make([]byte, 0, 128), key...) // stays on the stack
	f := p.families[string(text)]
	if f == nil {
		name := string(text)
		f = &family{name: name, help: name, kind: k, series: map[string]*promSeries{}}
		p.families[name], p.sorted = f, nil
	}
	if f.kind != k {
		return f, nil
	}
	text = appendLabels(text[:0], labels)
	s := f.series[string(text)]
	if s == nil {
		s = new(promSeries)
		f.series[string(text)] = s
	}
	return f, s
}

// appendName appends the parts of a name, joined by underscores. A character that Prometheus does not allow becomes an underscore too.
func appendName(b []byte, parts ...string) []byte {
	for i, part := range parts {
		if i > 0 {
			b = append(b, '_')
		}
		for j, c := range part {
			isLetter, isDigit := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z', '0' <= c && c <= '9'
			if isFirst := i == 0 && j == 0; isLetter || c == ':' || isDigit && !isFirst {
				b = append(b, byte(c))
			} else {
				b = append(b, '_')
			}
		}
	}
	return b
}

// appendLabels appends a text such as method="GET",path="v1_kv", sorted by name.
func appendLabels(b []byte, labels []metrics.Label) []byte {
	sorted := append(make([]metrics.Label, 0, 4), labels...) // stays on the stack
	slices.SortFunc(sorted, func(a, b metrics.Label) int { return strings.Compare(a.Name, b.Name) })
	for i, label := range sorted {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(appendName(b, label.Name), `="`...)
		b = append(append(b, labelEscapes.Replace(label.Value)...), '"')
	}
	return b
}

var labelEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// Scrape returns all metrics in the text format of Prometheus. With an error, some metrics of the process are missing.
func (p *Prometheus) Scrape() ([]byte, error) {
	readProcess(p.set)
	families, err := p.library.Gather()
	text := bytes.NewBuffer(p.text(time.Now()))
	for _, f := range families {
		_, formatErr := expfmt.MetricFamilyToText(text, f)
		err = cmp.Or(err, formatErr)
	}
	return text.Bytes(), err
}

// text returns the series of the sink. It removes those that have had no value for the retention time.
func (p *Prometheus) text(now time.Time) []byte {
	const roomForLibrary = 8 << 10
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sorted == nil {
		p.sorted = slices.SortedFunc(maps.Values(p.families), func(a, b *family) int { return strings.Compare(a.name, b.name) })
	}
	b := make([]byte, 0, p.lastSize+roomForLibrary)
	var labelSets []string
	for _, f := range p.sorted {
		labelSets = labelSets[:0]
		for labels, s := range f.series {
			if s.predefined || now.Sub(s.updated) <= p.retention {
				labelSets = append(labelSets, labels)
			} else {
				delete(f.series, labels)
			}
		}
		if len(labelSets) == 0 {
			continue
		}
		slices.Sort(labelSets)
		b = appendAll(b, "# HELP ", f.name, " ", f.help, "\n# TYPE ", f.name, " ", promTypes[f.kind], "\n")
		for _, labels := range labelSets {
			b = f.appendSeries(b, labels, now)
		}
	}
	p.lastSize = len(b)
	return b
}

func (f *family) appendSeries(b []byte, labels string, now time.Time) []byte {
	s := f.series[labels]
	appendLine := func(suffix, moreLabels string, v float64) {
		b = appendAll(b, f.name, suffix)
		switch {
		case labels != "" && moreLabels != "":
			b = appendAll(b, "{", labels, ",", moreLabels, "}")
		case labels != "" || moreLabels != "":
			b = appendAll(b, "{", labels, moreLabels, "}")
		}
		b = append(strconv.AppendFloat(append(b, ' '), v, 'g', -1, 64), '\n')
	}
	if f.kind != sample {
		appendLine("", "", s.value)
		return b
	}
	if now.Sub(s.updated) > windowTime {
		s.recent = nil
	}
	for i, v := range s.recent.quantiles(now) {
		appendLine("", quantiles[i].label, v)
	}
	appendLine("_sum", "", s.value)
	appendLine("_count", "", float64(s.count))
	return b
}

func appendAll(b []byte, texts ...string) []byte {
	for _, text := range texts {
		b = append(b, text...)
	}
	return b
}
