package trust

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc/wire"
)

// A member reports its CAs once at its start and at each change, also if the leader does not answer. An idle hour costs the leader nothing.
func TestMemberReportsOnlyNewCAs(t *testing.T) {
	t.Parallel()
	cfg, lan, issuedAt := startIssuer(t, nil).newMember(t), lonePool(t), time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(issuedAt))
		var sent []*wire.SecureConfirmation
		rec := New(Config{
			Settings: func() *Settings { return cfg }, LAN: lan, TLS: clientTLS(t), Log: hclog.NewNullLogger(),
			Report: func() []byte { return []byte("report") },
			Call: func(ctx context.Context, _ string, args, _ any) error {
				sent = append(sent, args.(*wire.SecureConfirmation))
				<-ctx.Done()
				return ctx.Err()
			},
		})
		reports := rec.reportDuty()
		expectReports := func(when string, plan *wire.SecurePlan, want int) {
			t.Helper()
			rec.answers.newest.Store(&wire.SecurePlanReply{Plan: plan})
			if attendFor(t, rec, time.Hour, reports); len(sent) != want {
				t.Fatalf("%s: %d reports, want %d", when, len(sent), want)
			}
		}
		expectReports("after the start", nil, 1)
		rec.cfg.TLS = clientTLS(t)
		expectReports("while the leader waits for a step", &wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict}, 1)
		expectReports("with another CA", nil, 2)
		if c := sent[0]; string(c.Report) != "report" || !c.Member {
			t.Errorf("the confirmation is %+v, want the report and the membership", c)
		}
	})
}

// News can interrupt an agent while it confirms. The leader still waits for that confirmation, and tells it from late ones by the index.
func TestInterruptedConfirmationIsRepeated(t *testing.T) {
	t.Parallel()
	simulateClient(t, 1, func(t *testing.T, c *simulatedClient) {
		key, _ := c.cfg.LAN.Fingerprints()
		plan := &wire.SecurePlan{Keys: wire.KeyChange{Key: key, Phase: wire.KeysUse}}
		plan.ModifyIndex = 7
		c.answers.newest.Store(&wire.SecurePlanReply{Plan: plan})
		var indexes []uint64
		c.cfg.Call = func(ctx context.Context, method string, args, _ any) error {
			if method == wire.MethodSecureConfirm {
				if indexes = append(indexes, args.(*wire.SecureConfirmation).Index); len(indexes) == 1 {
					c.interrupt()
				}
			}
			return ctx.Err()
		}
		if attendFor(t, c.Reconciler, reconfirmEvery/2, c.planDuty()); !slices.Equal(indexes, []uint64{7, 7}) {
			t.Errorf("the agent has confirmed the plans %v, want 7, and 7 once more", indexes)
		}
	})
}

// A delayed report of an error can replace the confirmation on the leader. So an agent that may have sent one confirms again for as long as
// the cluster waits.
func TestConfirmationIsRepeatedWhileTheClusterWaits(t *testing.T) {
	t.Parallel()
	phase := wire.SecurePlan{Keys: wire.KeyChange{Phase: wire.KeysUse}}
	step := wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecurePlain, Lowering: true}
	for name, row := range map[string]struct {
		plan            wire.SecurePlan
		restarts, fails bool
		want            int
	}{
		"a phase after a failure": {plan: phase, fails: true, want: 4},
		"a step after a failure":  {plan: step, fails: true, want: 4},
		"a phase after a restart": {plan: phase, restarts: true, want: 3},
		"a step without trouble":  {plan: step, want: 1},
		"a settled plan":          {plan: wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true}, restarts: true},
	} {
		simulateClient(t, 1, func(t *testing.T, c *simulatedClient) {
			confirmations, duty := 0, c.planDuty()
			if !row.restarts {
				c.answers.newest.Store(&wire.SecurePlanReply{})
				duty.check()
			}
			row.plan.Keys.Key, _ = c.cfg.LAN.Fingerprints()
			c.answers.newest.Store(&wire.SecurePlanReply{Plan: &row.plan})
			c.cfg.Call = func(_ context.Context, method string, _, _ any) error {
				if method != wire.MethodSecureConfirm {
					return nil
				}
				if confirmations++; confirmations == 1 && row.fails {
					return wire.ErrNoLeader
				}
				return nil
			}
			if attendFor(t, c.Reconciler, 5*reconfirmEvery/2, duty); confirmations != row.want {
				t.Errorf("%s: %d confirmations, want %d", name, confirmations, row.want)
			}
		})
	}
}
