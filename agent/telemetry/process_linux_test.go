package telemetry

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
)

func TestProcessIsLikeTheLibrary(t *testing.T) {
	library := prometheus.NewRegistry()
	library.MustRegister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	p := newPrometheus(time.Minute)
	before, _ := library.Gather()
	text, err := p.Scrape()
	after, _ := library.Gather()
	if err != nil || len(before) == 0 {
		t.Fatal(err, before)
	}
	value := func(f *dto.MetricFamily) float64 {
		return f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
	}
	// The library counts processor time in ticks, and the others can go up and down between two readings.
	slack := map[string]float64{
		"process_cpu_seconds_total": 0.03, "process_open_fds": 3, "process_resident_memory_bytes": 8 << 20, "process_virtual_memory_bytes": 8 << 20,
	}
	ours := parseScrape(t, text)
	for i, want := range before {
		got := ours[want.GetName()]
		if got.GetHelp() != want.GetHelp() || got.GetType() != want.GetType() {
			t.Fatalf("%v, want %v", got, want)
		}
		low, high := min(value(want), value(after[i])), max(value(want), value(after[i]))
		if v, slack := value(got), slack[want.GetName()]; v < low-slack || v > high+slack {
			t.Errorf("%s is %v, want %v to %v", want.GetName(), v, low, high)
		}
	}
}
