package server_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"lictor/agent/server/access"
	"lictor/rpc/wire"
)

// A leader without its lease may have been replaced. Its state then justifies no answer: no renewal, no skipped write, and no refusal.
func TestAReplacedLeaderAnswersNothing(t *testing.T) {
	t.Parallel()
	all := requestExamples()
	delete(all, wire.MethodHealthServers) // any server answers it, to say why there is no leader
	synctest.Test(t, func(t *testing.T) {
		e, r := fillForFields(t)
		r.Locked(func() { r.NoLease, r.Refuse = true, wire.ErrNoLeader })
		var asked []string
		for _, method := range slices.Sorted(maps.Keys(all)) {
			m := all[method]
			if !wire.Methods[method].Leader || m.reply == nil || m.ownFieldsInSource { // those need gossip, a CA or a third party
				continue
			}
			asked = append(asked, method)
			if err := e.Call(t.Context(), method, asManager(m.requests[0]), m.reply()); !errors.Is(err, wire.ErrNoLeader) {
				t.Errorf("%s: got %v, want %v", method, err, wire.ErrNoLeader)
			}
		}
		if !slices.Contains(asked, wire.MethodSessionRenew) {
			t.Errorf("the examples have no renewal: %v", asked)
		}
	})
}

// A renewal needs no disk. While the leader has its lease, it needs no other server either.
func TestARenewalNeedsOnlyTheLease(t *testing.T) {
	t.Parallel()
	renewal := requestExamples()[wire.MethodSessionRenew].requests[0]
	synctest.Test(t, func(t *testing.T) {
		e, r := fillForFields(t)
		for noLease, wantVerified := range map[bool]int{false: 0, true: 1} {
			r.Locked(func() { r.NoLease, r.Applies, r.Verified = noLease, 0, 0 })
			var reply wire.IndexedSessions
			if err := e.Call(t.Context(), wire.MethodSessionRenew, asManager(renewal), &reply); err != nil || len(reply.Sessions) != 1 {
				t.Fatalf("got %v, %v, want the session", reply.Sessions, err)
			}
			if r.Applies != 0 || r.Verified != wantVerified {
				t.Errorf("%d entries, leadership verified %d times; want 0 and %d", r.Applies, r.Verified, wantVerified)
			}
		}
	})
}

// The successor of a leader may have created a token. To call it unknown would refuse its holder, or send a local secret to
// another datacenter.
func TestAReplacedLeaderCallsNoTokenUnknown(t *testing.T) {
	t.Parallel()
	const secret = "11111111-2222-3333-4444-555555555555"
	synctest.Test(t, func(t *testing.T) {
		e, r := guarded(t, access.Settings{})
		for _, row := range []struct {
			noLease, hangs bool
			quorum, want   error
		}{
			{quorum: wire.ErrNoLeader},
			{noLease: true},
			{noLease: true, quorum: wire.ErrNoLeader, want: wire.ErrNoLeader},
			{noLease: true, hangs: true, quorum: context.DeadlineExceeded, want: wire.ErrNoLeader},
		} {
			r.Locked(func() { r.NoLease, r.Hangs, r.Refuse = row.noLease, row.hangs, row.quorum })
			if _, err := e.Access.Caller(t.Context(), nil, secret); !errors.Is(err, cmp.Or[error](row.want, wire.ErrACLNotFound)) {
				t.Errorf("%+v: the token is resolved with %v", row, err)
			}
			if _, _, err := e.Access.RemoteToken(t.Context(), secret); !errors.Is(err, row.want) {
				t.Errorf("%+v: the token is forwarded with %v", row, err)
			}
		}
	})
}
