package trust_test

import (
	"context"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The leader changes during lictor keyring -rotate. The next one finishes, and the list of keys shows that.
func TestAdviceOfDeposedLeader(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	a.follower.Raft.See(strict(servertest.Client("web", "10.0.0.5")))
	old, _ := a.lan.Fingerprints()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	a.leader.Raft.Locked(func() { a.leader.Raft.AfterApply = func() { a.c.Lead(nil); cancel() } })
	err := a.leader.Call(ctx, wire.MethodSecureRotateKeys, &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
	wantError(t, err, "The new leader will continue automatically: see lictor keyring -list")
	a.leader.Raft.Locked(func() { a.leader.Raft.AfterApply = nil })

	followKeyChange(t, a.leader, a.lan)
	a.c.Lead(a.follower.Raft)
	background(t, a.follower.Trust.Lead)
	repeat(t, func() { followKeyChange(t, a.follower, a.lan) })
	expect.Eventually(t, "the list to have only a new key", func() bool {
		list := &wire.KeyringRequest{Operation: wire.KeyringList, LocalOnly: true}
		keys := servertest.AnswerTo[wire.KeyringResponses](t, a.follower.Methods, wire.MethodInternalKeyringOperation, list).Responses[0].Keys
		for key := range keys {
			if gossip.KeyName(key) == old {
				return false
			}
		}
		return len(keys) == 1
	})
}
