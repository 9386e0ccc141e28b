package trust

import (
	"context"
	"iter"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// raftPeers is a Server that knows only its peers.
type raftPeers struct {
	Server
	wasRecovered bool
}

func (s raftPeers) WasRecovered() bool { return s.wasRecovered }

func (raftPeers) Peers() []string { return []string{"192.0.2.1:8300", "192.0.2.2:8300"} }

// serverAtStep returns the Reconciler of a server that has taken a step.
func serverAtStep(t *testing.T, step wire.SecureStep) *Reconciler {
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
		Settings: func() *Settings { return cfg }, LAN: lan, Router: rpcroute.New("dc1", nil, rpcroute.Options{}),
		Server: raftPeers{}, AutoEncrypt: &AutoEncrypt{}, Log: log,
	})
}

// An agent that is cut off keeps asking, however long that lasts. It spares the servers that it reaches, which may be cut off too.
func TestCatchUpBacksOff(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isCutOff  bool
		unreached []string
	}{
		"cut off":             {true, []string{"a", "b"}},
		"in a minority":       {true, []string{"b"}},
		"refused":             {true, nil},
		"it follows the plan": {false, nil},
	} {
		simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
			c.cfg.Settings().Enrolled = true
			if row.isCutOff {
				c.answers.missingSince.Store(new(time.Now()))
			}
			all, unreached := 0, 0
			attendFor(t, c.Reconciler, time.Hour, c.catchUpDuties(func(_ context.Context, addrs []string, _ bool) ([]string, error) {
				if addrs == nil {
					all++
				} else if unreached++; !slices.Equal(addrs, row.unreached) {
					t.Errorf("%s: asked %q", name, addrs)
				}
				return row.unreached, nil
			})...)
			if (all > 0) != row.isCutOff || all > 30 || (unreached > 400) != (row.unreached != nil) {
				t.Errorf("%s: asked all servers %d times, and the unreached ones %d times", name, all, unreached)
			}
		})
	}
}

// A restored server accepts connections a moment before it has a statement to show. An agent that asks just then must not fall back to
// the pauses of the long outage.
func TestCatchUpAtAServerThatIsStarting(t *testing.T) {
	t.Parallel()
	for _, outage := range []time.Duration{time.Minute, 3 * time.Minute, 10 * time.Minute, time.Hour} {
		simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
			c.cfg.Settings().Enrolled = true
			c.answers.missingSince.Store(new(time.Now()))
			listensAt := time.Now().Add(outage)
			var firstAsked, caughtUp time.Time
			attendFor(t, c.Reconciler, outage+10*time.Minute, c.catchUpDuties(func(_ context.Context, addrs []string, _ bool) ([]string, error) {
				switch now := time.Now(); {
				case now.Before(listensAt):
					return []string{"a", "b"}, nil
				case addrs != nil && !slices.Contains(addrs, "a"):
				case firstAsked.IsZero():
					firstAsked = now
				case now.Sub(firstAsked) > time.Second && caughtUp.IsZero():
					caughtUp = now
				}
				return []string{"b"}, nil
			})...)
			if took := caughtUp.Sub(listensAt); caughtUp.IsZero() || took > 30*time.Second {
				t.Errorf("after an outage of %s, the agent has caught up after %s", outage, took)
			}
		})
	}
}

// statementAfter returns the statement that follows last, which may be nil.
func statementAfter(t *testing.T, last *roster.Statement, facts roster.Facts) *roster.Statement {
	t.Helper()
	next, err := roster.Next(last, facts, "chain")
	must(t, err)
	return next
}

// memberWithKey returns the Reconciler of a member whose keyring has only this key.
func memberWithKey(t *testing.T, key []byte) *Reconciler {
	t.Helper()
	log := hclog.NewNullLogger()
	lan, err := gossip.Open(t.Context(), gossip.Config{
		Node: "c1", Datacenter: "dc1", Tags: map[string]string{"role": "node", "dc": "dc1"}, Bind: netip.MustParseAddrPort("127.0.0.1:0"),
		Log: log, Keyring: gossip.KeyringConfig{Key: gossip.NewKey(), Path: filepath.Join(t.TempDir(), "local.keyring")},
	})
	must(t, err)
	t.Cleanup(func() { lan.Shutdown() })
	must(t, lan.OnlyKey(key))
	cfg := &Settings{Enrolled: true, CertFile: enroll.Agent{}.CertFile()}
	pools := func() iter.Seq2[gossip.Kind, *gossip.Pool] {
		return maps.All(map[gossip.Kind]*gossip.Pool{gossip.LAN: lan})
	}
	return New(Config{Settings: func() *Settings { return cfg }, LAN: lan, Pools: pools, Log: log})
}

// keyStatement returns the statement after last, with one server that has this keyring.
func keyStatement(t *testing.T, last *roster.Statement, key []byte) *roster.Statement {
	return statementAfter(t, last, roster.Facts{Keyrings: [][]string{{gossip.Fingerprint(key)}}})
}

// The statement says which gossip key is newer. The dates of the keyring files do not matter.
func TestWhichGossipKeyIsTaken(t *testing.T) {
	t.Parallel()
	old, present, unnamed := gossip.NewKey(), gossip.NewKey(), gossip.NewKey()
	statement := keyStatement(t, keyStatement(t, nil, old), present)
	for name, row := range map[string]struct {
		own, offered []byte
		takes        bool
	}{
		"the agent has missed a change":  {old, present, true},
		"the server has missed a change": {present, old, false},
		"a key of a thief":               {unnamed, present, true},
		"a key without a statement":      {present, unnamed, true},
	} {
		for _, offeredAge := range []time.Duration{-time.Hour, time.Hour} {
			m := &wire.Membership{GossipKeys: [][]byte{row.offered}, GossipKeysSince: time.Now().Add(-offeredAge)}
			if took, err := memberWithKey(t, row.own).takeGossipKeys(m, statement); took != row.takes || err != nil {
				t.Errorf("%s: took the key: %t, %v", name, took, err)
			}
		}
	}
}

// An isolated member goes back to the key of its statement, but keeps the one to which the cluster may be changing.
func TestKeyOfARunningChangeIsKept(t *testing.T) {
	t.Parallel()
	stated, next := gossip.NewKey(), gossip.NewKey()
	rec := memberWithKey(t, stated)
	must(t, rec.cfg.LAN.UseKey(next))
	_, err := rec.takeGossipKeys(&wire.Membership{GossipKeys: [][]byte{stated}}, keyStatement(t, nil, stated))
	if keys, _ := rec.cfg.LAN.Keys(); err != nil || !slices.EqualFunc(keys, [][]byte{stated, next}, slices.Equal) {
		t.Errorf("the keyring has %d keys: %v", len(keys), err)
	}
}

// A member that has missed only the last phase of a change must stop accepting the old key. An operator can still install that key again.
func TestRemovedGossipKeyIsDropped(t *testing.T) {
	t.Parallel()
	old, present := gossip.NewKey(), gossip.NewKey()
	rec := memberWithKey(t, present)
	rec.statements.current, rec.statements.isRead = keyStatement(t, keyStatement(t, nil, old), present), true
	drop := rec.oldKeysDuty()
	for _, wantKeys := range []int{1, 2} {
		must(t, rec.cfg.LAN.InstallKey(old))
		if drop.check() != nil {
			must(t, drop.attempt(t.Context()))
		}
		if keys, _ := rec.cfg.LAN.Keys(); len(keys) != wantKeys {
			t.Errorf("the keyring has %d keys, want %d", len(keys), wantKeys)
		}
	}
}

// While the statement lags behind the gossip key, the servers that are up to date are no witnesses. A renewal at a server with an
// earlier statement would be in vain.
func TestNoRenewalAtAnEarlierStatement(t *testing.T) {
	t.Parallel()
	rec := memberWithKey(t, gossip.NewKey())
	facts := roster.Facts{Keyrings: [][]string{{"replaced"}}, Servers: make([]wire.StatementServer, 3)}
	earlier := statementAfter(t, nil, facts)
	facts.Signer = "new"
	statement := statementAfter(t, earlier, facts)
	found := enroll.Findings{Statement: statement, Answers: []enroll.Answer{
		{Addr: "stale", StatementsReply: wire.StatementsReply{Newest: earlier.Ref()}},
		{Addr: "ahead", StatementsReply: wire.StatementsReply{Newest: statement.Ref(), Outdated: true}},
	}}
	c := &catchUp{cfg: rec.cfg.Settings(), reconciler: rec}
	if sources := c.sources(found); len(sources) != 1 || sources[0].Addr != "ahead" {
		t.Errorf("the agent renews at %+v", sources)
	}
}

// The answer to a query for the plan counts only if the server is at the member's statement, after the member has followed what it can.
func TestPlanFromAnotherStatement(t *testing.T) {
	t.Parallel()
	servers := roster.Facts{Servers: make([]wire.StatementServer, 1)}
	first := statementAfter(t, nil, servers)
	servers.Signer = "new"
	second := statementAfter(t, first, servers)
	for name, row := range map[string]struct {
		server       Server
		own, offered *roster.Statement
		want         *roster.Statement
		err          error
	}{
		"the same":                   {nil, second, nil, second, nil},
		"an earlier one":             {nil, second, first, second, enroll.ErrOtherStatement},
		"a later one without proof":  {nil, first, second, first, enroll.ErrOtherStatement},
		"a later one in the own log": {raftPeers{}, first, second, second, nil},
		"the own log is behind":      {raftPeers{}, second, first, second, enroll.ErrOtherStatement},
		"after peers.json":           {raftPeers{wasRecovered: true}, second, first, first, nil},
	} {
		cfg := &Settings{Self: enroll.Agent{DataDir: t.TempDir()}}
		must(t, os.Mkdir(filepath.Dir(cfg.Self.CertFile()), 0o700))
		must(t, cfg.Self.SaveStatement(row.own))
		rec, reply := New(Config{Settings: func() *Settings { return cfg }, Server: row.server}), &wire.SecurePlanReply{}
		if row.offered != nil {
			reply.Statements = []wire.SignedStatement{{Text: row.offered.Text}}
		}
		err := rec.followStatements(&wire.MemberState{Statements: wire.KnownStatements{Current: row.own.Ref()}}, reply)
		mustAskAll := row.server == nil && row.offered == second
		if stored := cfg.Self.Statement(); err != row.err || stored.Ref() != row.want.Ref() || rec.statements.needsSurvey.Load() != mustAskAll {
			t.Errorf("%s: statement %d, needs a survey: %t, %v", name, stored.Number, rec.statements.needsSurvey.Load(), err)
		}
	}
}

// A member whose disk refuses a statement follows it anyway, and stores it with a later answer.
func TestStatementThatCannotBeStored(t *testing.T) {
	t.Parallel()
	cfg, statement := &Settings{Self: enroll.Agent{DataDir: t.TempDir()}}, statementAfter(t, nil, roster.Facts{})
	rec := New(Config{Settings: func() *Settings { return cfg }, Log: hclog.NewNullLogger()})
	must(t, rec.followStatements(&wire.MemberState{}, &wire.SecurePlanReply{Statements: []wire.SignedStatement{{Text: statement.Text}}}))
	if cfg.Self.Statement() != nil {
		t.Fatal("the statement is stored, although its folder is missing")
	}
	must(t, os.Mkdir(filepath.Dir(cfg.Self.CertFile()), 0o700))
	must(t, rec.followStatements(&wire.MemberState{Statements: wire.KnownStatements{Current: statement.Ref()}}, &wire.SecurePlanReply{}))
	if got := cfg.Self.Statement().Ref(); got != statement.Ref() {
		t.Errorf("the file has %+v", got)
	}
}

// Among thousands of agents, each leaves overloaded servers alone. It asks once they refuse it promptly, and at last in any case.
func TestCatchUpWaitsForOverloadedServers(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		agents                    int
		lagsFor, earliest, latest time.Duration
	}{
		{10, time.Hour, 0, 0},
		{5000, 0, 0, 45 * time.Second},
		{5000, time.Minute, time.Minute, time.Minute + maxSpread},
		{5000, time.Hour, 2 * time.Minute, 28 * time.Minute},
	} {
		simulateClient(t, row.agents, func(t *testing.T, c *simulatedClient) {
			cfg := c.cfg.Settings()
			cfg.Enrolled, cfg.Step = true, wire.SecureReady.String()
			c.answers.missingSince.Store(new(time.Now().Add(-time.Hour)))
			begun, asked := time.Now(), false
			duties := c.catchUpDuties(func(context.Context, []string, bool) ([]string, error) {
				asked = true
				return nil, nil
			})
			for !asked && time.Since(begun) <= row.latest {
				c.lags.Store(time.Since(begun) < row.lagsFor)
				attendFor(t, c.Reconciler, time.Second, duties...)
			}
			if !asked || time.Since(begun) < row.earliest {
				t.Errorf("%+v: has asked after %s: %t", row, time.Since(begun), asked)
			}
		})
	}
}

// After a stall, an agent's slot for a survey may come before its next query for the plan.
func TestNoSurveyIfTheServersAreBack(t *testing.T) {
	t.Parallel()
	for _, planErr := range []error{nil, wire.ErrNoServers} {
		simulateClient(t, 5000, func(t *testing.T, c *simulatedClient) {
			cfg := c.cfg.Settings()
			cfg.Enrolled, cfg.Step = true, wire.SecureReady.String()
			c.cfg.Call = func(context.Context, string, any, any) error { return planErr }
			c.answers.newest.Store(&wire.SecurePlanReply{})
			c.answers.missingSince.Store(new(time.Now().Add(-time.Minute)))
			asked := false
			attendFor(t, c.Reconciler, time.Minute, c.catchUpDuties(func(context.Context, []string, bool) ([]string, error) {
				asked = true
				return nil, nil
			})...)
			if asked != (planErr != nil) {
				t.Errorf("the query for the plan returns %v, and the agent has asked: %t", planErr, asked)
			}
		})
	}
}

// A server waits for the plan on its own state. While it can miss steps, it must notice soon that this state is old.
func TestServerDoesNotSleepOnAnOldPlan(t *testing.T) {
	t.Parallel()
	for step := wire.SecureServers; step <= wire.SecureStrict; step++ {
		rec, soon := serverAtStep(t, step), step != wire.SecureStrict
		rec.cfg.Call = func(_ context.Context, _ string, args, _ any) error {
			if wait := args.(*wire.SecurePlanRequest).MaxQueryTime; (wait <= planStale) != soon {
				t.Errorf("at the step %s, it waits for %s", step, wait)
			}
			return wire.ErrNoLeader
		}
		(&planWatch{rec: rec}).round(t.Context())
		if rec.answers.missingSince.Load() == nil {
			t.Errorf("at the step %s, the failure is not noted", step)
		}
	}
}

// The first query after an outage does not sleep. Until it is answered, the agent takes itself for cut off. And the servers may be
// new ones with the state of a backup, whose plans have lower indexes.
func TestPlanQueryAfterAnOutage(t *testing.T) {
	t.Parallel()
	rec := serverAtStep(t, wire.SecureStrict)
	var wait time.Duration
	rec.cfg.Call = func(_ context.Context, _ string, args, _ any) error {
		wait = args.(*wire.SecurePlanRequest).MaxQueryTime
		return wire.ErrNoServers
	}
	f := &planWatch{rec: rec, index: 9}
	f.round(t.Context())
	f.round(t.Context())
	if wait >= cutOffAfter {
		t.Errorf("the query waits for %s", wait)
	}
}
