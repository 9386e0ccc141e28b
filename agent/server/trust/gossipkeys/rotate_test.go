package gossipkeys

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// An eviction begins after a caller has read the plan, and before the caller writes it. The caller must not overwrite the eviction
// without having seen it.
func TestConcurrentKeyChange(t *testing.T) {
	t.Parallel()
	eviction := wire.KeyChange{Phase: wire.KeysInstall, Key: "eviction", Origin: "dc1", Without: []string{"stolen"}}
	remote := wire.KeyChange{Phase: wire.KeysRemove, Key: "remote", Origin: "dc2"}
	remoteEviction := wire.KeyChange{Phase: wire.KeysInstall, Key: "remote", Origin: "dc0", Without: []string{"db"}, Force: true}
	store := state.New()
	w := store.Begin()
	w.SecurePlanCAS(1, &wire.SecurePlan{Keys: eviction})
	w.Commit()
	errOverwrites := errors.New("the caller overwrites the eviction")
	server := call.Server{Datacenter: "dc1", Log: hclog.NewNullLogger(), State: func() *state.Store { return store }}
	calls := call.New(call.Config{Server: server, Refuse: func(any) error { return errOverwrites }})
	noRoster := func(context.Context) (*roster.Statement, error) { return nil, nil }
	k := New(Config{Server: server, Plan: secureplan.New(secureplan.Config{Server: server}, calls), Statement: noRoster}, calls)

	begin := func(seen *wire.SecurePlan) error {
		_, err := k.beginChange(t.Context(), seen, Rotation{})
		return err
	}
	follow := func(seen, next wire.KeyChange) error {
		return k.followOrigin(t.Context(), &wire.KeyPhaseRequest{Change: next}, seen, &wire.KeyPhaseReply{})
	}
	for name, row := range map[string]struct{ got, want error }{
		"begin, saw no plan":         {begin(nil), errChangeInProgress},
		"begin, saw no change":       {begin(&wire.SecurePlan{}), errChangeInProgress},
		"begin, saw an older change": {begin(&wire.SecurePlan{Keys: remote}), errChangeInProgress},
		"begin, saw the eviction":    {begin(&wire.SecurePlan{Keys: eviction}), errOverwrites},
		"follow a rotation":          {follow(wire.KeyChange{}, remote), errChangeInProgress},
		"follow the end of a change": {follow(remoteEviction, wire.KeyChange{Key: remote.Key, Origin: remote.Origin}), nil},
		"follow a change that wins":  {follow(wire.KeyChange{}, remoteEviction), errOverwrites},
	} {
		if !errors.Is(row.got, row.want) {
			t.Errorf("%s: %v, want %v", name, row.got, row.want)
		}
	}
}

// An eviction waits for as long as its change of the key makes progress, and no longer.
func TestAwaitStandstill(t *testing.T) {
	t.Parallel()
	log := hclog.NewNullLogger()
	lan, err := gossip.Open(t.Context(), gossip.Config{Node: "s1", Datacenter: "dc1", Bind: netip.MustParseAddrPort("127.0.0.1:0"), Log: log})
	if err != nil {
		t.Fatal(err)
	}
	defer lan.Shutdown()
	const install, use, remove, settled = wire.KeysInstall, wire.KeysUse, wire.KeysRemove, wire.KeysSettled
	const pause = rotationWait * 3 / 4 // between two counts
	type count struct {
		phase   wire.KeyPhase
		missing int
	}
	for name, row := range map[string]struct {
		counts []count
		want   time.Duration
	}{
		"stuck":                {[]count{{install, 0}, {install, 1}}, rotationWait},
		"slow agents":          {[]count{{install, 3}, {install, 2}, {install, 1}, {settled, 0}}, 3 * pause},
		"slow phases":          {[]count{{install, 1}, {use, 1}, {remove, 1}, {settled, 0}}, 3 * pause},
		"slow, then stuck":     {[]count{{install, 1}, {use, 9}, {use, 5}}, 2*pause + rotationWait},
		"an agent flaps":       {[]count{{install, 2}, {install, 1}, {install, 2}, {install, 1}}, pause + rotationWait},
		"a datacenter flaps":   {[]count{{install, 1}, {install, 0}, {install, 1}}, rotationWait},
		"the phases come back": {[]count{{use, 1}, {install, 1}, {use, 1}}, rotationWait},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := state.New()
			server := call.Server{Datacenter: "dc1", Log: log, Lookup: lan, State: func() *state.Store { return store }}
			calls := call.New(call.Config{Server: server})
			plan := secureplan.New(secureplan.Config{Server: server}, calls)
			k, took := New(Config{Server: server, LAN: lan, Plan: plan}, calls), make(chan time.Duration, 1)
			for i, c := range row.counts {
				w := store.Begin()
				w.SecurePlanCAS(uint64(i+1), &wire.SecurePlan{Keys: wire.KeyChange{Phase: c.phase}, RaftIndex: wire.RaftIndex{ModifyIndex: uint64(i)}})
				w.Commit()
				k.lastPhase.Store(&wire.KeyPhaseReply{Agents: 10, Done: 10 - c.missing})
				if begin := time.Now(); i == 0 {
					go func() { k.AwaitStandstill(t.Context()); took <- time.Since(begin) }()
				}
				time.Sleep(pause)
			}
			if got := <-took; got < row.want || got > row.want+retryPause {
				t.Errorf("%s: it has waited for %s, want %s", name, got, row.want)
			}
		})
	}
}
