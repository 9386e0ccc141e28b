package trust

import (
	"testing"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// An agent refuses the evicted server from its start, and from the round of a survey that shows the eviction, until it has decided.
func TestUndecidedMemberRefusesTheEvictedServer(t *testing.T) {
	t.Parallel()
	simulateClient(t, 1, func(t *testing.T, c *simulatedClient) {
		honest := wire.StatementServer{Key: []byte("honest")}
		unproven := []*roster.Statement{statementAfter(t, nil, roster.Facts{Servers: []wire.StatementServer{honest}, StolenCAs: c.cfg.TLS.Trust().CAs})}
		expectLimit := func(when string, rec *Reconciler, want bool) {
			t.Helper()
			if rec.cfg.TLS.RefusesServer("dc1", "stolen") != want || rec.cfg.TLS.RefusesServer("dc1", tlsutil.KeyID(honest.Key)) {
				t.Errorf("%s: want the evicted server refused: %t, and the other one accepted", when, want)
			}
			if want && !rec.statements.needsSurvey.Load() {
				t.Errorf("%s: no survey would end the limit", when)
			}
		}
		cfg, closings := c.cfg, 0
		cfg.Unproven, cfg.CloseRefused = unproven, func() { closings++ }
		rec := New(cfg)
		expectLimit("at the start", rec, true)
		rec.limitServers(enroll.Findings{}.StillUnproven(rec.unproven))
		expectLimit("while no server answers", rec, true)
		rec.limitServers(nil)
		expectLimit("after the decision", rec, false)
		closings = 0
		rec.noteUnproven(enroll.Findings{Unproven: unproven})
		if expectLimit("during a survey", rec, true); closings != 1 {
			t.Errorf("open connections were checked %d times, want once", closings)
		}
	})
}
