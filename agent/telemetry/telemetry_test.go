package telemetry

import (
	"iter"
	"maps"
	"math"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	dto "github.com/prometheus/client_model/go"

	"lictor/agent/config"
	"lictor/rpc/wire"
)

// What Open returns runs nothing by itself, so nothing of it is left when the agent stops.
func TestOpenStartsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine is left
		if _, err := Open(config.Telemetry{Prefix: "p", PrometheusRetention: time.Minute}, Agent{}, hclog.NewNullLogger()); err != nil {
			t.Error(err)
		}
	})
}

// There is a gauge for every number in a report about posture and traffic: refusals by
// reason, packets by transport.
func TestEncryptionGauges(t *testing.T) {
	m, err := Open(config.Telemetry{Prefix: "p", DisableHostname: true, FilterDefault: true}, Agent{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	Encryption(&wire.EncryptionReport{
		LAN: wire.EncryptionGossip{
			Posture: "sending", PlaintextPackets: 1, PlaintextStreams: 2, EncryptedPackets: 3, EncryptedStreams: 4,
			RefusedPlaintext: 5, RefusedKey: 6, RefusedLabel: 7, Probes: 8,
		},
		RPC: wire.EncryptionRPC{
			Posture: "strict", VerifyServerHostname: true,
			Accepted: wire.EncryptionRPCCount{Plaintext: 9, Unverified: 10, Verified: 11, Refused: 12, Probes: 13},
			Dialled:  wire.EncryptionRPCCount{Verified: 14},
		},
		API: []wire.EncryptionListener{
			{Kind: "http", Addr: "127.0.0.1:8500", Local: true}, {Kind: "http", Addr: "10.0.0.1:8500"}, {Kind: "https", Addr: "10.0.0.1:8501", VerifyIncoming: true},
		},
	})
	got := map[string]float32{}
	for key, g := range m.Memory.recent(gaugeSeries) {
		got[key] = g.last
	}
	if got["p.runtime.alloc_bytes"] == 0 {
		t.Error("the first interval has no runtime metrics")
	}
	maps.DeleteFunc(got, func(key string, _ float32) bool {
		return strings.HasPrefix(key, "p.runtime.") || strings.HasPrefix(key, "p.version;")
	})
	want := map[string]float32{
		"p.encryption.gossip.lan.posture":                  2,
		"p.encryption.gossip.lan.plaintext;transport=udp":  1,
		"p.encryption.gossip.lan.plaintext;transport=tcp":  2,
		"p.encryption.gossip.lan.encrypted;transport=udp":  3,
		"p.encryption.gossip.lan.encrypted;transport=tcp":  4,
		"p.encryption.gossip.lan.refused;reason=plaintext": 5,
		"p.encryption.gossip.lan.refused;reason=key":       6,
		"p.encryption.gossip.lan.refused;reason=label":     7,
		"p.encryption.gossip.lan.probes":                   8,
		"p.encryption.rpc.posture":                         3,
		"p.encryption.rpc.verify_server_hostname":          1,
		"p.encryption.rpc.accepted.plaintext":              9,
		"p.encryption.rpc.accepted.unverified":             10,
		"p.encryption.rpc.accepted.verified":               11,
		"p.encryption.rpc.accepted.refused":                12,
		"p.encryption.rpc.accepted.probes":                 13,
		"p.encryption.rpc.dialled.plaintext":               0,
		"p.encryption.rpc.dialled.unverified":              0,
		"p.encryption.rpc.dialled.verified":                14,
		"p.encryption.rpc.dialled.refused":                 0,
		"p.encryption.http.open":                           1,
		"p.encryption.https.open":                          1,
		"p.encryption.https.verify_incoming":               1,
	}
	for key, v := range want {
		if g, ok := got[key]; !ok || g != v {
			t.Errorf("%s is %v (%v), want %v", key, g, ok, v)
		}
	}
	maps.DeleteFunc(got, func(key string, _ float32) bool { _, ok := want[key]; return ok })
	if len(got) > 0 {
		t.Errorf("besides there are %v", got)
	}
}

func gather(t *testing.T, s *Sinks) map[string]*dto.MetricFamily {
	t.Helper()
	families, err := s.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	byName := map[string]*dto.MetricFamily{}
	for _, f := range families {
		byName[f.GetName()] = f
	}
	return byName
}

// Names that outsiders choose do not break Prometheus, and do not make a metric each.
func TestNamesOfOutsiders(t *testing.T) {
	s, err := Open(config.Telemetry{Prefix: "p", DisableHostname: true, FilterDefault: true, PrometheusRetention: time.Minute}, Agent{Node: "n\xff", Server: true}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	before := len(gather(t, s))
	for _, name := range []string{"deploy", "\xff\xfe", "", "a b\n"} {
		for _, kind := range []string{"events", "queries"} { // as Serf does
			metrics.IncrCounter([]string{"serf", kind}, 1)
			metrics.IncrCounter([]string{"serf", kind, name}, 1)
		}
		label := []metrics.Label{{Name: "node", Value: name}}
		metrics.IncrCounterWithLabels([]string{"c"}, 1, label)
		metrics.SetGaugeWithLabels([]string{"g"}, 1, label)
		metrics.AddSampleWithLabels([]string{"s"}, 1, label)
	}
	after := gather(t, s)
	if got := after["p_serf_events"].GetMetric()[0].GetCounter().GetValue(); got != 4 {
		t.Errorf("%v events", got)
	}
	if len(after) != before+5 {
		t.Errorf("%d metrics, %d before", len(after), before)
	}
}

// Gauges that are there from the start also have their values if the others have the name of the machine. A
// server that does not lead says nothing about what only the leader knows.
func TestGaugesWithTheNameOfTheMachine(t *testing.T) {
	s, err := Open(config.Telemetry{Prefix: "p", FilterDefault: true, PrometheusRetention: time.Minute}, Agent{Datacenter: "dc1", Server: true}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	value := func(name string) float64 { return gather(t, s)[name].GetMetric()[0].GetGauge().GetValue() }
	if v := value("p_autopilot_healthy"); !math.IsNaN(v) {
		t.Errorf("healthy is %v, and nobody leads", v)
	}
	metrics.SetGauge([]string{"server", "isLeader"}, 1)
	metrics.SetGauge([]string{"autopilot", "healthy"}, 1)
	metrics.SetGaugeWithLabels([]string{"state", "nodes"}, 3, []metrics.Label{{Name: "datacenter", Value: "dc1"}})
	if leader, healthy, nodes := value("p_server_isLeader"), value("p_autopilot_healthy"), value("p_state_nodes"); leader != 1 || healthy != 1 || nodes != 3 {
		t.Errorf("leader %v, healthy %v, nodes %v", leader, healthy, nodes)
	}
	NotLeading()
	if v := value("p_autopilot_healthy"); !math.IsNaN(v) {
		t.Errorf("healthy is still %v after the end", v)
	}
	for name, g := range s.Memory.recent(gaugeSeries) {
		if math.IsNaN(float64(g.last)) { // JSON has no NaN
			t.Errorf("%s has no value in memory", name)
		}
	}
}

// Gauges have Consul's names, which contain the host name only if there is a receiver. The names that Lictor has added stay.
func TestNamesOfGauges(t *testing.T) {
	receiver, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	addr := receiver.LocalAddr().String()
	for name, tt := range map[string]struct {
		cfg              config.Telemetry
		json, prometheus string
	}{
		"no receiver":      {cfg: config.Telemetry{Prefix: "p"}, json: "p.HOST.probe p.probe"},
		"no prefix":        {json: "HOST.probe probe"},
		"disable_hostname": {cfg: config.Telemetry{Prefix: "p", DisableHostname: true}, json: "p.probe"},
		"blocked":          {cfg: config.Telemetry{Prefix: "p", BlockedPrefixes: []string{"p.probe"}}},
		"statsd":           {cfg: config.Telemetry{Prefix: "p", StatsdAddr: addr}, json: "p.HOST.probe"},
		"DogStatsD":        {cfg: config.Telemetry{Prefix: "p", DogstatsdAddr: addr}, json: "p.HOST.probe"},
		"Prometheus":       {config.Telemetry{Prefix: "p", PrometheusRetention: time.Minute}, "p.HOST.probe", "p_HOST_probe p_probe"},
		"Prometheus, disable_hostname": {config.Telemetry{Prefix: "p", PrometheusRetention: time.Minute, DisableHostname: true},
			"p.probe", "p_probe"},
	} {
		tt.cfg.FilterDefault = true
		s, err := Open(tt.cfg, Agent{}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		metrics.SetGauge([]string{"probe"}, 1)
		host := regexp.MustCompile(regexp.MustCompile(`\W`).ReplaceAllString(s.global.HostName, ".") + `([._]probe)`)
		probes := func(all iter.Seq[string]) string {
			var found []string
			for name := range all {
				if strings.HasSuffix(name, "probe") {
					found = append(found, host.ReplaceAllString(name, "HOST$1"))
				}
			}
			slices.Sort(found)
			return strings.Join(found, " ")
		}
		if got := probes(maps.Keys(s.Memory.recent(gaugeSeries))); got != tt.json {
			t.Errorf("%s: JSON has %q, want %q", name, got, tt.json)
		}
		if s.Gatherer() == nil {
			continue
		}
		if got := probes(maps.Keys(gather(t, s))); got != tt.prometheus {
			t.Errorf("%s: Prometheus has %q, want %q", name, got, tt.prometheus)
		}
	}
}
