package encryption_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/gossip"
	"lictor/rpc"
)

// A report has no refusal that would be mistaken for the reason why a peer is down.
func TestOldRefusalsAreLeftOut(t *testing.T) {
	peer := netip.MustParseAddr("10.0.0.2")
	for _, row := range []struct {
		status          serf.MemberStatus
		over            bool
		age             time.Duration
		inGossip, inRPC bool
	}{
		{serf.StatusAlive, false, time.Second, true, true},
		{serf.StatusAlive, false, time.Hour, true, true},
		{serf.StatusAlive, true, time.Second, true, false},
		{serf.StatusAlive, true, time.Hour, false, false},
		{serf.StatusFailed, false, time.Second, true, true},
		{serf.StatusFailed, false, time.Hour, true, false},
		{serf.StatusFailed, true, time.Second, false, false},
		{serf.StatusLeft, false, time.Hour, true, false},
		{serf.StatusLeft, true, time.Second, false, false},
		{serf.StatusNone, false, time.Hour, true, true},
		{serf.StatusNone, true, time.Second, false, false},
	} {
		var pool []serf.Member
		if row.status != serf.StatusNone {
			pool = []serf.Member{{Addr: peer.AsSlice(), Status: row.status}}
		}
		at := now.Add(-row.age)
		inGossip := !encryption.Outdated(gossip.Trouble{Peer: peer, Time: at, Over: row.over}, pool, now)
		inRPC := len(encryption.RPCTroubles([]rpc.Trouble{{Peer: peer, Time: at, Over: row.over}}, func(netip.Addr) []serf.Member { return pool }, now)) > 0
		if inGossip != row.inGossip || inRPC != row.inRPC {
			t.Errorf("%+v: gossip %v, RPC %v", row, inGossip, inRPC)
		}
	}
}
