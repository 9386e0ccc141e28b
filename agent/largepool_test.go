package agent

import (
	"fmt"
	"slices"
	"testing"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// A pool that counts as large goes through lictor secure, gets a new key, and goes back. Its client agents announce only the way back,
// and the status is right all the time. The test is not parallel, because the size holds for the whole process.
func TestTagsOfALargePool(t *testing.T) {
	restore := members.SetSmallPoolForTest(1)
	defer restore()
	start := func(server bool, parts ...keys) *node {
		n := newFiles(t, server, parts...)
		n.build(n.loadMember)
		n.start()
		return n
	}
	s := start(true)
	s.lead()
	var clients []*node
	for i := range 3 {
		clients = append(clients, start(false, keys{"node_name": fmt.Sprint("c", i), "retry_join": []string{s.ip}}))
	}
	all := append(slices.Clone(clients), s)
	expect.Eventually(t, "all agents know each other", func() bool {
		return !slices.ContainsFunc(all, func(n *node) bool { return n.lan.NumAlive() < len(all) })
	})
	reach := func(step wire.SecureStep) {
		t.Helper()
		expect.Eventually(t, "the leader takes the target", func() bool {
			return s.RPC(t.Context(), wire.MethodSecureSet, &wire.SecureSetRequest{Target: step, Lower: true}, &wire.SecureSetReply{}) == nil
		})
		expect.Eventually(t, "the cluster is "+step.String(), func() bool {
			progress := s.status.SecureProgress(t.Context(), &wire.EncryptionRequest{})
			return len(progress) == 1 && progress[0].Done && progress[0].Step == step.String()
		})
	}
	// announcing returns how many client agents have a tag with this posture for gossip, after they have looked at their tags.
	announcing := func(p tlsutil.Posture) (count int) {
		for _, c := range clients {
			c.tagUpdater()()
			if members.ParseTags(c.lan.LocalMember().Tags).Encryption.Gossip == p {
				count++
			}
		}
		return count
	}
	isStrict := func() bool {
		status, err := clients[0].Encryption(t.Context(), wire.EncryptionRequest{})
		return err == nil && len(status.Rows) == len(all) && status.Verdict.Strict
	}

	reach(wire.SecureStrict)
	expect.Eventually(t, "the status is strict", isStrict)
	expect.Eventually(t, "the cluster gets a new key", func() bool {
		return s.RPC(t.Context(), wire.MethodSecureRotateKeys, &wire.RotateKeysRequest{}, &wire.RotateKeysReply{}) == nil
	})
	expect.Eventually(t, "the status is strict with the new key", isStrict)
	expect.Eventually(t, "the proof succeeds", func() bool {
		proof, err := s.VerifyEncryption(t.Context(), true)
		return err == nil && proof.Strict
	})
	if announcing(tlsutil.Plain) == 0 {
		t.Error("all client agents have announced the steps")
	}
	if broken := s.gatherer.Broken(s.encryptionSummary(gossip.LAN)); len(broken) > 0 {
		t.Errorf("a reload would warn: %v", broken)
	}
	if c := s.gatherer.Latest().Conclude(); c.Mood == encryption.Bad || c.Next != "" {
		t.Errorf("the front page says %+v", c)
	}

	restore()
	if n := announcing(tlsutil.Strict); n != len(clients) {
		t.Errorf("the pool has become small, and only %d client agents announce that they are strict", n)
	}
	members.SetSmallPoolForTest(1)
	reach(wire.SecurePlain)
	if n := announcing(tlsutil.Plain); n != len(clients) {
		t.Errorf("only %d client agents announce the way back", n)
	}
}
