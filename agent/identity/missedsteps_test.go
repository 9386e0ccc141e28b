package identity

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/identity/enroll"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// raftPeers is a Server that knows only its peers.
type raftPeers struct{ Server }

func (raftPeers) Peers() []string { return []string{"192.0.2.1:8300", "192.0.2.2:8300"} }

// serverAtStep returns the Keeper of a server that has taken a step.
func serverAtStep(t *testing.T, step wire.SecureStep) *Keeper {
	t.Helper()
	log := hclog.NewNullLogger()
	lan, err := gossip.Open(t.Context(), gossip.Config{
		Node: "s1", Datacenter: "dc1", Tags: map[string]string{"role": "node", "dc": "dc1"}, Bind: netip.MustParseAddrPort("127.0.0.1:0"), Log: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lan.Shutdown() })
	cfg := &Settings{Enrolled: true, Step: step.String()}
	return New(Config{
		Settings: func() *Settings { return cfg }, LAN: lan, Router: rpc.NewRouter("dc1", nil, rpc.RouterOptions{}),
		Server: raftPeers{}, AutoEncrypt: &AutoEncrypt{}, Log: log,
	})
}

// An agent that is cut off keeps asking for the step, however long that lasts. One that reaches a server spares it.
func TestAskingForMissedSteps(t *testing.T) {
	t.Parallel()
	unreachable := fmt.Errorf("no server has answered: %w", &net.OpError{Op: "dial", Err: context.DeadlineExceeded})
	const rounds = 5
	for name, row := range map[string]struct {
		step       wire.SecureStep
		unanswered time.Duration // 0 if the question for the plan gets answers
		err        error
		attempts   int
	}{
		"cut off":             {wire.SecureReady, time.Hour, unreachable, 2 * rounds},
		"refused":             {wire.SecureReady, time.Hour, errors.New("no"), 2},
		"strict already":      {wire.SecureStrict, time.Hour, unreachable, 0},
		"it follows the plan": {wire.SecureReady, 0, unreachable, 0},
	} {
		k, attempts := serverAtStep(t, row.step), 0
		if row.unanswered > 0 {
			k.unansweredSince.Store(new(time.Now().Add(-row.unanswered)))
		}
		s := &stepSeeker{k: k, attempts: pacer{next: time.Now(), pause: maxPause}}
		s.renewFrom = func(context.Context, enroll.Server, func(string)) (*wire.Membership, error) {
			attempts++
			return nil, row.err
		}
		for range rounds {
			s.seek(t.Context())
		}
		if attempts != row.attempts {
			t.Errorf("%s: %d attempts, want %d", name, attempts, row.attempts)
		}
	}
}

// Among thousands of agents, each leaves overloaded servers alone. It asks once they refuse it promptly, and at last in any case.
func TestMissedStepsWaitForOverloadedServers(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		agents                    int
		lagsFor, earliest, latest time.Duration
	}{
		{10, time.Hour, 0, 0},
		{5000, 0, 0, 0},
		{5000, time.Minute, time.Minute, 2 * time.Minute},
		{5000, time.Hour, 2 * time.Minute, 21 * time.Minute},
	} {
		simulateClient(t, row.agents, func(t *testing.T, c *simulatedClient) {
			cfg := c.cfg.Settings()
			cfg.Enrolled, cfg.Step = true, wire.SecureReady.String()
			c.unansweredSince.Store(new(time.Now().Add(-time.Hour)))
			begun, asked := time.Now(), false
			s := &stepSeeker{k: c.Keeper, attempts: pacer{next: begun.Add(time.Hour)}, unreached: make([]enroll.Server, 1)}
			s.renewFrom = func(context.Context, enroll.Server, func(string)) (*wire.Membership, error) {
				asked = true
				return &wire.Membership{}, nil
			}
			for ; time.Since(begun) <= row.latest; time.Sleep(catchUpCheck) {
				c.lags.Store(time.Since(begun) < row.lagsFor)
				if s.seek(t.Context()); asked {
					break
				}
			}
			if !asked || time.Since(begun) < row.earliest {
				t.Errorf("%+v: has asked after %s: %t", row, time.Since(begun), asked)
			}
		})
	}
}

// Another server is cut off together with this one, and knows no later step. The agent goes on asking the one that does.
func TestMissedStepsInAMinority(t *testing.T) {
	t.Parallel()
	k := serverAtStep(t, wire.SecureReady)
	k.unansweredSince.Store(new(time.Now().Add(-time.Hour)))
	healed, followed := false, false
	k.cfg.FollowCluster = func(bool) error {
		followed = true
		return errors.New("this test has no configuration files")
	}
	s := &stepSeeker{k: k, attempts: pacer{next: time.Now(), pause: maxPause}}
	s.renewFrom = func(_ context.Context, server enroll.Server, _ func(string)) (*wire.Membership, error) {
		switch {
		case server.Addr == "192.0.2.1:8300":
			return &wire.Membership{Step: wire.SecureReady}, nil
		case healed:
			return &wire.Membership{Step: wire.SecureStrict}, nil
		}
		return nil, &net.OpError{Op: "dial", Err: context.DeadlineExceeded}
	}
	for _, healed = range []bool{false, false, true} {
		if s.seek(t.Context()); followed != healed {
			t.Errorf("healed: %t, has taken the step: %t", healed, followed)
		}
	}
}

// A server waits for the plan on its own state. While it can miss steps, it must notice soon that this state is old.
func TestServerDoesNotSleepOnAnOldPlan(t *testing.T) {
	t.Parallel()
	for step := wire.SecureServers; step <= wire.SecureStrict; step++ {
		k, soon := serverAtStep(t, step), step != wire.SecureStrict
		k.cfg.Call = func(_ context.Context, _ string, args, _ any) error {
			if wait := args.(*wire.SecurePlanRequest).MaxQueryTime; (wait <= secureStale) != soon {
				t.Errorf("at the step %s, it waits for %s", step, wait)
			}
			return wire.ErrNoLeader
		}
		(&secureFollower{k: k}).round(t.Context())
		if k.unansweredSince.Load() == nil {
			t.Errorf("at the step %s, the failure is not noted", step)
		}
	}
}

// The first query after an outage does not sleep. Until it is answered, the agent takes itself for cut off. And the servers may be
// new ones with the state of a backup, whose plans have lower indexes.
func TestPlanQueryAfterAnOutage(t *testing.T) {
	t.Parallel()
	k := serverAtStep(t, wire.SecureStrict)
	var wait time.Duration
	k.cfg.Call = func(_ context.Context, _ string, args, _ any) error {
		wait = args.(*wire.SecurePlanRequest).MaxQueryTime
		return wire.ErrNoServers
	}
	f := &secureFollower{k: k, index: 9}
	f.round(t.Context())
	f.round(t.Context())
	if wait >= secureCatchUp {
		t.Errorf("the query waits for %s", wait)
	}
}
