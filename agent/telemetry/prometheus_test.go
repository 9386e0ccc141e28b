package telemetry

import (
	"bytes"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
	metricsprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"google.golang.org/protobuf/proto"
)

func parseScrape(t *testing.T, text []byte) map[string]*dto.MetricFamily {
	t.Helper()
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return families
}

// normalize parses a scrape, and orders its series. It keeps of a quantile only whether it has a value.
func normalize(t *testing.T, text []byte) map[string]*dto.MetricFamily {
	families := parseScrape(t, text)
	for _, f := range families {
		for _, m := range f.Metric {
			for _, q := range m.GetSummary().GetQuantile() {
				q.Value = new(q.GetValue() * 0)
			}
		}
		slices.SortFunc(f.Metric, func(a, b *dto.Metric) int {
			return slices.CompareFunc(a.Label, b.Label, func(a, b *dto.LabelPair) int {
				return slices.Compare([]string{a.GetName(), a.GetValue()}, []string{b.GetName(), b.GetValue()})
			})
		})
	}
	return families
}

func TestPrometheusIsLikeTheLibrary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const retention = time.Minute
		node := []metrics.Label{{Name: "node", Value: "n1"}}
		registry := prometheus.NewRegistry()
		library, err := metricsprom.NewPrometheusSinkFrom(metricsprom.PrometheusOpts{
			Expiration: retention, Registerer: registry,
			CounterDefinitions: []metricsprom.CounterDefinition{{Name: []string{"known", "counter"}, ConstLabels: node, Help: "A counter."}},
			GaugeDefinitions:   []metricsprom.GaugeDefinition{{Name: []string{"known", "gauge"}, Help: "A gauge."}},
			SummaryDefinitions: []metricsprom.SummaryDefinition{{Name: []string{"known", "summary"}, Help: "A summary."}},
		})
		if err != nil {
			t.Fatal(err)
		}
		ours := newPrometheus(retention)
		ours.define(counter, []string{"known", "counter"}, node, "A counter.")
		ours.define(gauge, []string{"known", "gauge"}, nil, "A gauge.")
		ours.define(sample, []string{"known", "summary"}, nil, "A summary.")

		names := []string{"known", "a.b-c d/e=f", "Host9", "a:b"}
		labelSets := [][]metrics.Label{nil, node, {{Name: "z", Value: "\"\\\n é"}, {Name: "a", Value: ""}}}
		record := [...]func([]string, float32, []metrics.Label){
			counter: library.IncrCounterWithLabels, gauge: library.SetGaugeWithLabels, sample: library.AddSampleWithLabels,
		}
		random := rand.New(rand.NewPCG(1, 2))
		for round := range 100 {
			for range random.IntN(20) {
				k, v := kind(random.IntN(3)), float32(random.IntN(1e6))/64
				key, labels := []string{names[random.IntN(len(names))], promTypes[k]}, labelSets[random.IntN(len(labelSets))]
				record[k](key, v, labels)
				ours.record(k, key, v, labels)
			}
			time.Sleep([]time.Duration{0, 11 * time.Second, 35 * time.Second}[random.IntN(3)])
			families, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}
			var want bytes.Buffer
			for _, f := range families {
				if _, err := expfmt.MetricFamilyToText(&want, f); err != nil {
					t.Fatal(err)
				}
			}
			got := ours.text(time.Now())
			if !maps.EqualFunc(normalize(t, got), normalize(t, want.Bytes()), func(a, b *dto.MetricFamily) bool { return proto.Equal(a, b) }) {
				t.Fatalf("round %d:\n%s\nwant\n%s", round, got, &want)
			}
		}
	})
}

// One bad series would make Prometheus reject the whole scrape.
func TestScrapeStaysValid(t *testing.T) {
	p := newPrometheus(time.Minute)
	ab, ba := []metrics.Label{{Name: "a"}, {Name: "b"}}, []metrics.Label{{Name: "b"}, {Name: "a"}}
	p.record(counter, []string{"9", "hö{st"}, 1, ab)
	p.record(counter, []string{"9.hö}st"}, 1, ba)
	p.record(counter, []string{"9.hö}st"}, -1, ba)
	p.record(sample, []string{"9.hö}st"}, 5, ba)
	text, err := p.Scrape()
	if err != nil {
		t.Fatal(err)
	}
	families := parseScrape(t, text)
	if got := families["__h__st"].GetMetric(); len(got) != 1 || got[0].GetCounter().GetValue() != 2 || families["go_goroutines"] == nil {
		t.Errorf("%s", text)
	}
}

func TestQuantiles(t *testing.T) {
	random, start := rand.New(rand.NewPCG(3, 4)), time.Unix(1e9, 0)
	for _, n := range []int{1, 2, 10, 1000, 100_000} {
		var w window
		w.add(start.Add(-3*time.Second), 1e9) // too old
		values := make([]float32, n)
		for i := range values {
			values[i] = float32(math.Exp(3 * random.NormFloat64()))
			w.add(start.Add(8*time.Second*time.Duration(i)/time.Duration(n)), values[i])
		}
		slices.Sort(values)
		for i, got := range w.quantiles(start.Add(8 * time.Second)) {
			want := float64(values[int(math.Ceil(quantiles[i].share*float64(n)))-1])
			if !(math.Abs(got-want) < want/100) {
				t.Errorf("%d values: %s is %v, want %v", n, quantiles[i].label, got, want)
			}
		}
	}
	for v := float32(-128); v <= 128; v++ {
		if roundSample(v) != v {
			t.Errorf("%v becomes %v", v, roundSample(v))
		}
	}
}

func TestRecordingForPrometheusDoesNotAllocate(t *testing.T) {
	p, key, labels := newPrometheus(time.Minute), []string{"api", "http"}, []metrics.Label{{Name: "path", Value: "v1"}, {Name: "method", Value: "GET"}}
	if n := testing.AllocsPerRun(100, func() { p.record(sample, key, 1, labels) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
