package telemetry

import (
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"
)

// This file adapts sinks to what their receivers expect.

// absoluteGauges is a sink for statsd or statsite. These servers read a negative gauge as a decrement of the last
// value, so the gauge is set to 0 first.
type absoluteGauges struct{ metrics.MetricSink }

func (s absoluteGauges) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	if v < 0 {
		s.MetricSink.SetGaugeWithLabels(key, 0, labels)
	}
	s.MetricSink.SetGaugeWithLabels(key, v, labels)
}

// hostless is a sink for Datadog, which adds the host itself. It removes the host name from gauge names, because
// otherwise each host would have a separate metric.
type hostless struct {
	metrics.MetricSink
	host string
}

func (s hostless) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	s.MetricSink.SetGaugeWithLabels(withoutHost(key, s.host), v, labels)
}

// withoutHost returns the key of a gauge without the name of the machine, which follows the
// prefix if there is one. host is "" if gauges do not have it.
func withoutHost(key []string, host string) []string {
	if i := slices.Index(key, host); host != "" && i >= 0 && i < 2 {
		return slices.Delete(slices.Clone(key), i, i+1)
	}
	return key
}

// alsoWithHost is a sink that gets each gauge a second time, with the host name after the prefix. Programs written for Lictor
// may rely on that name.
type alsoWithHost struct {
	metrics.MetricSink
	prefix, host string
}

func (s alsoWithHost) SetGaugeWithLabels(key []string, v float32, labels []metrics.Label) {
	s.MetricSink.SetGaugeWithLabels(key, v, labels)
	hostAt := 0
	if s.prefix != "" {
		hostAt = 1
	}
	s.MetricSink.SetGaugeWithLabels(slices.Insert(slices.Clone(key), hostAt, s.host), v, labels)
}

// failureEvery is the time between log lines about a receiver that cannot be reached. The sinks
// try again every few seconds.
const failureEvery = 5 * time.Minute

// failureLog is a metrics.SinkLogger. Its lines name the setting, in place of the sink's message.
type failureLog struct {
	log       hclog.Logger
	sometimes rate.Sometimes
}

func newFailureLog(log hclog.Logger, key string) *failureLog {
	return &failureLog{log: log.With("key", "telemetry."+key), sometimes: rate.Sometimes{Interval: failureEvery}}
}

func (l *failureLog) Warn(msg string, args ...any) { l.Error(msg, args...) }

func (l *failureLog) Error(_ string, args ...any) {
	l.sometimes.Do(func() { l.log.Error("cannot send metrics: check the address, and that its server runs", args...) })
}
