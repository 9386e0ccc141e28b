package telemetry

import (
	"io"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/config"
)

// Serf counts events and queries by their names, which users choose. Only its counters for all names arrive.
func TestCountersOfSerf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := config.Telemetry{Prefix: "p", DisableHostname: true, FilterDefault: true, PrometheusRetention: time.Minute}
		sinks, err := Open(cfg, Agent{}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		conf := serf.DefaultConfig()
		conf.NodeName, conf.Logger = "a", log.New(io.Discard, "", 0)
		conf.MemberlistConfig.Transport, conf.MemberlistConfig.Logger = new(memberlist.MockNetwork).NewTransport("a"), conf.Logger
		member, err := serf.Create(conf)
		if err != nil {
			t.Fatal(err)
		}
		defer member.Shutdown()
		if err := member.UserEvent("chosen", nil, false); err != nil {
			t.Fatal(err)
		}
		if _, err := member.Query("chosen", nil, nil); err != nil {
			t.Fatal(err)
		}
		families := gather(t, sinks)
		for _, name := range []string{"p_serf_events", "p_serf_queries"} {
			if m := families[name].GetMetric(); len(m) != 1 || m[0].GetCounter().GetValue() != 1 {
				t.Errorf("%s is %v", name, m)
			}
		}
		for name, family := range families {
			if strings.Contains(family.String(), "chosen") {
				t.Errorf("the metric %s has the name that a user chose", name)
			}
		}
	})
}
