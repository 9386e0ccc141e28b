package telemetry

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-metrics"
)

func asJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// recent returns the series of the last two intervals, because an interval may end during a test.
func (m *Memory) recent(kind seriesKind) map[string]*series {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := maps.Clone(cmp.Or(m.previous, m.current).byKind[kind])
	maps.Copy(all, m.current.byKind[kind])
	return all
}

func TestMemoryAgreesWithTheLibrary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 2))
		words := []string{"", "a", "a.b", "b", "a b", "a_b", "ü;=", strings.Repeat("long", 40)}
		word := func() string { return words[random.IntN(len(words))] }
		ours, theirs := &Memory{}, metrics.NewInmemSink(interval, time.Minute)
		both := metrics.FanoutSink{ours, theirs}
		kinds := []func([]string, float32, []metrics.Label){both.SetGaugeWithLabels, both.IncrCounterWithLabels, both.AddSampleWithLabels}
		for range 50 {
			for range random.IntN(200) {
				key := []string{word(), word()}[random.IntN(2):]
				labels := []metrics.Label{{Name: word(), Value: word()}, {Name: "x", Value: word()}}[random.IntN(3):]
				kinds[random.IntN(len(kinds))](key, float32(random.IntN(2000)-1000)/8, labels)
			}
			summary, err := theirs.DisplayMetrics(nil, nil)
			if got, want := asJSON(t, ours.Summary()), asJSON(t, summary); err != nil || got != want {
				t.Fatalf("got  %s\nwant %s\n%v", got, want, err)
			}
			time.Sleep(time.Duration(random.ExpFloat64() * float64(interval)))
		}
	})
}

func TestEqualSamplesHaveADeviation(t *testing.T) {
	var m Memory
	for range 1000 {
		m.AddSample([]string{"a"}, 0.1)
		asJSON(t, m.Summary())
	}
}

func TestNextSummary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Memory
		for want := range 3 {
			m.IncrCounter([]string{"a"}, float32(want))
			if got, ok := m.NextSummary(t.Context()); !ok || got.Counters[0].Sum != float64(want) {
				t.Errorf("interval %d: %s, %v", want, asJSON(t, got), ok)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), interval/2)
		defer cancel()
		if _, ok := m.NextSummary(ctx); ok {
			t.Error("a summary before the end of the interval")
		}
	})
}

func TestKnownMetricAllocatesNothing(t *testing.T) {
	var m Memory
	key, labels := []string{"consul", "api", "http"}, []metrics.Label{{Name: "method", Value: "GET"}}
	if n := testing.AllocsPerRun(100, func() { m.AddSampleWithLabels(key, 1, labels) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
