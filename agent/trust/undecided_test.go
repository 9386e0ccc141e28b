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
		expectLimit := func(when string, k *Keeper, want bool) {
			t.Helper()
			if k.cfg.TLS.RefusesServer("dc1", "stolen") != want || k.cfg.TLS.RefusesServer("dc1", tlsutil.KeyID(honest.Key)) {
				t.Errorf("%s: want the evicted server refused: %t, and the other one accepted", when, want)
			}
			if want && !k.statements.needsSurvey.Load() {
				t.Errorf("%s: no survey would end the limit", when)
			}
		}
		cfg, closings := c.cfg, 0
		cfg.Unproven, cfg.CloseRefused = unproven, func() { closings++ }
		k := New(cfg)
		expectLimit("at the start", k, true)
		k.limitServers(enroll.Findings{}.StillUnproven(k.unproven))
		expectLimit("while no server answers", k, true)
		k.limitServers(nil)
		expectLimit("after the decision", k, false)
		closings = 0
		k.noteUnproven(enroll.Findings{Unproven: unproven})
		if expectLimit("during a survey", k, true); closings != 1 {
			t.Errorf("open connections were checked %d times, want once", closings)
		}
	})
}
