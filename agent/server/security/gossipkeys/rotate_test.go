package gossipkeys

import (
	"errors"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/call"
	"lictor/agent/server/security/secureplan"
	"lictor/agent/server/state"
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
	k := New(Config{Server: server, Plan: secureplan.New(secureplan.Config{Server: server}, calls)}, calls)

	begin := func(seen *wire.SecurePlan) error {
		_, err := k.beginChange(t.Context(), seen, nil, false)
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
		"follow the end of a change": {follow(remote, wire.KeyChange{Key: remote.Key, Origin: remote.Origin}), nil},
		"follow a change that wins":  {follow(wire.KeyChange{}, remoteEviction), errOverwrites},
	} {
		if !errors.Is(row.got, row.want) {
			t.Errorf("%s: %v, want %v", name, row.got, row.want)
		}
	}
}
