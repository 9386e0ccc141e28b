package identity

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

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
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
			attendFor(t, c.Keeper, time.Hour, c.catchUpDuties(func(_ context.Context, addrs []string, _ bool) ([]string, error) {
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

// statementAfter returns the statement that follows last, which may be nil.
func statementAfter(t *testing.T, last *roster.Statement, facts roster.Facts) *roster.Statement {
	t.Helper()
	next, err := roster.Next(last, facts, "chain")
	must(t, err)
	return next
}

// A statement that is not proven costs the servers a few questions, and counts after a day.
func TestForkIsDoubtedAndSettles(t *testing.T) {
	t.Parallel()
	simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
		cfg := c.cfg.Settings()
		cfg.Enrolled, cfg.Self.DataDir = true, t.TempDir()
		must(t, os.Mkdir(filepath.Dir(cfg.Self.CertFile()), 0o700))
		first := statementAfter(t, nil, roster.Facts{})
		second := statementAfter(t, first, roster.Facts{Signer: "new"})
		must(t, cfg.Self.SaveTrust(roster.Trust{Forks: []roster.Fork{{At: first, Took: second.Hash}}, Current: second}, false))
		attempts := 0
		ask := func(context.Context, []string, bool) ([]string, error) { attempts++; return nil, nil }
		attendFor(t, c.Keeper, 2*settleAfter, c.catchUpDuties(ask)...)
		if trust := cfg.Self.Trust(); attempts < 8 || attempts > 16 || !trust.Equal(roster.Trust{Current: second}) {
			t.Errorf("%d attempts, and then %+v", attempts, trust.Known())
		}
	})
}

// memberWithKey returns the Keeper of a member whose keyring has only this key.
func memberWithKey(t *testing.T, key []byte) *Keeper {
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

// The statement says which gossip key is newer. Dates count only for a key that no statement names.
func TestWhichGossipKeyIsTaken(t *testing.T) {
	t.Parallel()
	old, present, unnamed := gossip.NewKey(), gossip.NewKey(), gossip.NewKey()
	statement := statementAfter(t, nil, roster.Facts{GossipKey: gossip.Fingerprint(old)})
	statement = statementAfter(t, statement, roster.Facts{GossipKey: gossip.Fingerprint(present)})
	for name, row := range map[string]struct {
		own, offered []byte
		offeredAge   time.Duration
		takes        bool
	}{
		"the agent's folder was copied":  {old, present, time.Hour, true},
		"the server's folder was copied": {present, old, -time.Hour, false},
		"a key of a thief":               {unnamed, present, time.Hour, true},
		"an older release, newer file":   {present, unnamed, -time.Hour, true},
		"an older release, older file":   {present, unnamed, time.Hour, false},
	} {
		k := memberWithKey(t, row.own)
		m := &wire.Membership{GossipKeys: [][]byte{row.offered}, GossipKeysSince: time.Now().Add(-row.offeredAge)}
		if took, err := k.takeGossipKeys(m, enroll.Findings{Trust: roster.Trust{Current: statement}}); took != row.takes || err != nil {
			t.Errorf("%s: took the key: %t, %v", name, took, err)
		}
	}
}

// Agents can remove a gossip key before the next statement is published. The servers that have missed the change then confirm the
// statement with the replaced key, which an evicted machine has. Unless it is forced, a change reaches a majority of the servers.
func TestStaleServersDoNotBringBackAGossipKey(t *testing.T) {
	t.Parallel()
	old, stated, unnamed := gossip.NewKey(), gossip.NewKey(), gossip.NewKey()
	k := memberWithKey(t, old)
	c := &catchUp{cfg: k.cfg.Settings(), lan: k.cfg.LAN}
	for servers, mostStale := range map[int]int{1: 0, 2: 0, 3: 1, 4: 1, 5: 2, 7: 3} {
		facts := roster.Facts{GossipKey: gossip.Fingerprint(stated)}
		for i := range servers {
			facts.Servers = append(facts.Servers, wire.StatementServer{Key: []byte{byte(i)}})
		}
		statement := statementAfter(t, statementAfter(t, nil, roster.Facts{GossipKey: gossip.Fingerprint(old)}), facts)
		for witnesses := range servers + 1 {
			found := enroll.Findings{Trust: roster.Trust{Current: statement}}
			for _, server := range facts.Servers[:witnesses] {
				answer := enroll.Answer{StatementsReply: wire.StatementsReply{Newest: statement.Ref(), MemberTrust: "other revocations"}}
				answer.KeyID = tlsutil.KeyID(server.Key)
				found.Answers = append(found.Answers, answer, answer) // a server with two addresses counts once
			}
			for name, row := range map[string]struct {
				own      []byte
				isBehind bool
			}{
				"an old key":     {old, true},
				"an unnamed key": {unnamed, witnesses > mostStale},
			} {
				must(t, k.cfg.LAN.OnlyKey(row.own))
				renews := len(c.sources(found)) > 0
				took, err := k.takeGossipKeys(&wire.Membership{GossipKeys: [][]byte{stated}}, found)
				must(t, err)
				if took != row.isBehind || renews != (row.isBehind && witnesses > 0) {
					t.Errorf("%s, and %d of %d servers confirm the statement: renews: %t, took its key: %t", name, witnesses, servers, renews, took)
				}
			}
		}
	}
}

// While the statement lags behind the gossip key, the servers that are up to date are no witnesses. A renewal at a server with an
// earlier statement would bring back its CAs and revocations.
func TestNoRenewalAtAnEarlierStatement(t *testing.T) {
	t.Parallel()
	k := memberWithKey(t, gossip.NewKey())
	facts := roster.Facts{GossipKey: "replaced", Servers: make([]wire.StatementServer, 3)}
	earlier := statementAfter(t, nil, facts)
	facts.Signer = "new"
	statement := statementAfter(t, earlier, facts)
	found := enroll.Findings{Trust: roster.Trust{Current: statement}, Answers: []enroll.Answer{
		{Addr: "stale", StatementsReply: wire.StatementsReply{Newest: earlier.Ref()}},
		{Addr: "ahead", StatementsReply: wire.StatementsReply{Newest: statement.Ref(), Outdated: true}},
	}}
	c := &catchUp{cfg: k.cfg.Settings(), lan: k.cfg.LAN}
	if sources := c.sources(found); len(sources) != 1 || sources[0].Addr != "ahead" {
		t.Errorf("the agent renews at %+v", sources)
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
				attendFor(t, c.Keeper, time.Second, duties...)
			}
			if !asked || time.Since(begun) < row.earliest {
				t.Errorf("%+v: has asked after %s: %t", row, time.Since(begun), asked)
			}
		})
	}
}

// A server waits for the plan on its own state. While it can miss steps, it must notice soon that this state is old.
func TestServerDoesNotSleepOnAnOldPlan(t *testing.T) {
	t.Parallel()
	for step := wire.SecureServers; step <= wire.SecureStrict; step++ {
		k, soon := serverAtStep(t, step), step != wire.SecureStrict
		k.cfg.Call = func(_ context.Context, _ string, args, _ any) error {
			if wait := args.(*wire.SecurePlanRequest).MaxQueryTime; (wait <= planStale) != soon {
				t.Errorf("at the step %s, it waits for %s", step, wait)
			}
			return wire.ErrNoLeader
		}
		(&planWatch{k: k}).round(t.Context())
		if k.answers.missingSince.Load() == nil {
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
	f := &planWatch{k: k, index: 9}
	f.round(t.Context())
	f.round(t.Context())
	if wait >= cutOffAfter {
		t.Errorf("the query waits for %s", wait)
	}
}
