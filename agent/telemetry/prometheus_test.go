package telemetry

import (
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
	"google.golang.org/protobuf/proto"
)

// normalize returns families by name, with their series in one order. It keeps of a quantile only whether it has a value.
func normalize(families []*dto.MetricFamily) map[string]*dto.MetricFamily {
	byName := map[string]*dto.MetricFamily{}
	for _, f := range families {
		byName[f.GetName()] = f
		for _, m := range f.Metric {
			if m.Counter != nil {
				m.Counter.CreatedTimestamp = nil
			}
			if m.Summary != nil {
				m.Summary.CreatedTimestamp = nil
			}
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
	return byName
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
		ours := newPromSink(retention)
		ours.define(counter, []string{"known", "counter"}, node, "A counter.")
		ours.define(gauge, []string{"known", "gauge"}, nil, "A gauge.")
		ours.define(sample, []string{"known", "summary"}, nil, "A summary.")

		names := []string{"known", "a.b-c d/e=f", "Host9", "a:b", "hö{st"}
		labelSets := [][]metrics.Label{nil, node, {{Name: "z", Value: "\"\\\n é"}, {Name: "a", Value: ""}}}
		record := [...]func([]string, float32, []metrics.Label){
			counter: library.IncrCounterWithLabels, gauge: library.SetGaugeWithLabels, sample: library.AddSampleWithLabels,
		}
		random := rand.New(rand.NewPCG(1, 2))
		for round := range 100 {
			for range random.IntN(20) {
				k, v := kind(random.IntN(3)), float32(random.IntN(1e6))/64
				key, labels := []string{names[random.IntN(len(names))], promTypes[k].String()}, labelSets[random.IntN(len(labelSets))]
				record[k](key, v, labels)
				ours.record(k, key, v, labels)
			}
			time.Sleep([]time.Duration{0, 11 * time.Second, 35 * time.Second}[random.IntN(3)])
			want, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}
			got := ours.gatherOwn(time.Now())
			if !maps.EqualFunc(normalize(got), normalize(want), func(a, b *dto.MetricFamily) bool { return proto.Equal(a, b) }) {
				t.Fatalf("round %d:\n%s\nwant\n%s", round, got, want)
			}
		}
	})
}

// One bad series would make Prometheus reject the whole scrape.
func TestScrapeStaysValid(t *testing.T) {
	p := newPromSink(time.Minute)
	ab, ba := []metrics.Label{{Name: "a"}, {Name: "b"}}, []metrics.Label{{Name: "b"}, {Name: "a"}}
	p.record(counter, []string{"a", "b"}, 1, ab)
	p.record(counter, []string{"a.b"}, 1, ba)
	p.record(counter, []string{"a.b"}, -1, ba)
	p.record(sample, []string{"a.b"}, 5, ba)
	list, err := prometheus.Gatherers{p}.Gather() // which checks the result
	families := normalize(list)
	if got := families["a_b"].GetMetric(); err != nil || len(got) != 1 || got[0].GetCounter().GetValue() != 2 || families["go_goroutines"] == nil {
		t.Errorf("%v, %v", got, err)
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
			want := float64(values[int(math.Ceil(quantiles[i]*float64(n)))-1])
			if !(math.Abs(got-want) < want/100) {
				t.Errorf("%d values: quantile %v is %v, want %v", n, quantiles[i], got, want)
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
	p, key, labels := newPromSink(time.Minute), []string{"api", "http"}, []metrics.Label{{Name: "path", Value: "v1"}, {Name: "method", Value: "GET"}}
	if n := testing.AllocsPerRun(100, func() { p.record(sample, key, 1, labels) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
