package secureplan

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

func storeWithoutMembers() *Store {
	return &Store{Reports: newReports(), cfg: Config{Server: call.Server{Lookup: members.List(func() []serf.Member { return nil })}}}
}

// The leader has found some agents missing. It makes its second pass at the confirmation of the last one, and not before.
func TestLeaderWakesAfterTheLastConfirmation(t *testing.T) {
	for _, agents := range []int{1, 3, 5000} {
		synctest.Test(t, func(t *testing.T) {
			s, passes, begin := storeWithoutMembers(), 0, time.Now()
			go func() {
				for i := range agents {
					synctest.Wait()
					s.Reports.Record(wire.SecureConfirmation{Node: fmt.Sprint("client-", i)}, nil, 0)
				}
			}()
			done := s.Await(t.Context(), time.Second, func(state.WatchSet) int { passes++; return agents - len(s.Reports.All()) })
			if !done || passes != 2 || time.Since(begin) > 0 {
				t.Errorf("%d agents: done is %t after %d passes and %s, want 2 passes at once", agents, done, passes, time.Since(begin))
			}
		})
	}
}

// An agent may fail instead of confirming, so the passes go on. None follows the end of the context: it could hold up a revocation.
func TestAwaitWithoutConfirmations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
		defer cancel()
		passes := 0
		if done := storeWithoutMembers().Await(ctx, time.Second, func(state.WatchSet) int { passes++; return 1 }); done || passes != 3 {
			t.Errorf("done is %t after %d passes, want false after 3", done, passes)
		}
	})
}

// While the leader waits for one agent, the reports of thousands of others do not cause a pass each.
func TestPassesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, passes := storeWithoutMembers(), 0
		agents := slices.Repeat([]serf.Member{{Status: serf.StatusAlive}}, 5000)
		s.cfg.Lookup = members.List(func() []serf.Member { return agents })
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		go func() {
			for sleep.For(ctx, 3*time.Millisecond) {
				s.Reports.Record(wire.SecureConfirmation{Node: "other"}, nil, 0)
			}
		}()
		if s.Await(ctx, time.Second, func(state.WatchSet) int { passes++; return 1 }); passes > 31 {
			t.Errorf("%d passes in 15 s, want two a second", passes)
		}
	})
}

// An agent with outdated settings confirms its step again during a change of the gossip key. A report of its CAs may come later still.
func TestStepAndKeyPhaseAreKeptApart(t *testing.T) {
	r := newReports()
	r.Record(wire.SecureConfirmation{Node: "Web", Keys: wire.KeysUse}, nil, 0)
	r.Record(wire.SecureConfirmation{Node: "web", Step: wire.SecureStrict, Member: true}, nil, 0)
	r.Record(wire.SecureConfirmation{Node: "web", Member: true}, nil, 0)
	if got := r.Of("WEB"); got.Keys.Keys != wire.KeysUse || got.Step.Step != wire.SecureStrict || !got.Member {
		t.Errorf("the report is %+v, want both confirmations", got)
	}
}

// A gossip query takes seconds, in which the agent may report a later state.
func TestLaterReportWins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, askedAt := newReports(), time.Now()
		time.Sleep(time.Second)
		r.Record(wire.SecureConfirmation{Node: "web"}, &wire.EncryptionReport{CA: "reported"}, 0)
		r.RecordAnswer("web", &wire.EncryptionReport{CA: "answered before"}, askedAt)
		if got := r.Of("web").Encryption.CA; got != "reported" {
			t.Errorf("the CA is %q, want the reported one", got)
		}
		r.Record(wire.SecureConfirmation{Node: "web"}, nil, 0)
		if got := r.Of("web").Encryption; got != nil {
			t.Errorf("after a confirmation without a report, the report is %+v, want none", got)
		}
	})
}
