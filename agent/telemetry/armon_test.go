package telemetry

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/config"
)

// What Raft reports arrives with the prefix, and obeys the filter.
//
// What we rely on in Raft: it reports to armon/go-metrics, and measures pre-votes as votes.
// Why: without our code, its metrics would be missing. See https://github.com/hashicorp/raft/issues/676.
func TestMetricsOfRaft(t *testing.T) {
	for blocked, want := range map[string]int{"p.other": 1, "p.raft": 0} {
		cfg := config.Telemetry{Prefix: "p", FilterDefault: true, BlockedPrefixes: []string{blocked}}
		sinks, err := Open(cfg, Agent{}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		rc, store := raft.DefaultConfig(), raft.NewInmemStore()
		rc.LocalID, rc.Logger = "a", hclog.NewNullLogger()
		_, transport := raft.NewInmemTransport("")
		r, err := raft.NewRaft(rc, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), transport)
		if err != nil {
			t.Fatal(err)
		}
		r.Apply(nil, 0)
		if err := r.Shutdown().Error(); err != nil {
			t.Fatal(err)
		}
		got := 0
		if counter := sinks.Memory.recent(counterSeries)["p.raft.apply"]; counter != nil {
			got = counter.Count
		}
		if got != want {
			t.Errorf("with %s blocked, %d writes are counted, want %d", blocked, got, want)
		}
	}
}
