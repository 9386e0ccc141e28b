package dns

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/miekg/dns"
)

func TestMetrics(t *testing.T) { // not parallel: the metrics belong to the process
	sink := metrics.NewInmemSink(time.Minute, time.Hour)
	conf := metrics.DefaultConfig("")
	conf.EnableHostname, conf.EnableRuntimeMetrics = false, false
	if _, err := metrics.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	// Tests with fake time must not share the sink: it has channels.
	t.Cleanup(func() { metrics.NewGlobal(conf, &metrics.BlackholeSink{}) })
	c := filled(true)
	s := newServer(t, c)
	c.locked(func() { c.lastContact = time.Minute })
	for _, q := range []*dns.Msg{
		question("web.service.consul.", dns.TypeA), question("web.service.consul.", dns.TypeA), question("web.service.consul.", dns.TypeSRV),
		question("web.service.consul.", 65280), question("web.service.consul.", 259), question("9.0.0.10.in-addr.arpa.", dns.TypePTR),
	} {
		handled(t, s, q, "127.0.0.1:53")
	}
	s.counters.flush()
	counts, samples := map[string]float64{}, map[string]int{}
	for _, interval := range sink.Data() {
		interval.RLock()
		for name, v := range interval.Counters {
			counts[name] += v.Sum
		}
		for name, v := range interval.Samples {
			samples[name] += v.Count
		}
		interval.RUnlock()
	}
	for name, want := range map[string]float64{
		"dns.query;type=A": 2, "dns.query;type=SRV": 1, "dns.query;type=PTR": 1, "dns.stale_queries": 6,
	} {
		if counts[name] != want {
			t.Errorf("%s is %v, want %v", name, counts[name], want)
		}
	}
	if samples["dns.domain_query"] != 5 || samples["dns.ptr_query"] != 1 {
		t.Errorf("samples %v", samples)
	}
	for name := range counts {
		if strings.Contains(name, "TYPE") || strings.Contains(name, "65280") {
			t.Errorf("a type that an outsider made up has a counter of its own: %s", name)
		}
	}
	// Only some of very many queries a second are measured.
	busy := timer{key: []string{"busy"}}
	for range 10 * maxMeasured {
		busy.observe(time.Now())
	}
	n := 0
	for _, interval := range sink.Data() {
		interval.RLock()
		n += interval.Samples["busy"].Count
		interval.RUnlock()
	}
	if n < maxMeasured || n > 2*maxMeasured {
		t.Errorf("%d of %d", n, 10*maxMeasured)
	}
}
