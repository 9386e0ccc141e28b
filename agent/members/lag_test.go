package members_test

import (
	"testing"
	"time"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func clientTags() members.Tags {
	return members.Tags{Role: members.RoleClient, Datacenter: "dc1", Encryption: members.Encryption{
		Gossip: tlsutil.Sending, Key: "00112233aabbccdd", RPC: tlsutil.Ready, Role: "client", NotAfter: 20500, PortsKnown: true,
	}}
}

// In a large pool, a client agent announces at once what weakens it, and postpones the opposite change.
func TestWhichTagsWait(t *testing.T) {
	type tags = members.Tags
	for name, c := range map[string]struct {
		change           func(*tags)
		waits, backWaits bool
	}{
		"gossip posture":  {func(t *tags) { t.Encryption.Gossip = tlsutil.Strict }, true, false},
		"RPC posture":     {func(t *tags) { t.Encryption.RPC = tlsutil.Sending }, true, false},
		"host names":      {func(t *tags) { t.Encryption.Hostname = true }, true, false},
		"refuses gossip":  {func(t *tags) { t.Encryption.RefusesGossip = true }, true, false},
		"refuses RPC":     {func(t *tags) { t.Encryption.RefusesRPC = true }, true, false},
		"plain API":       {func(t *tags) { t.Encryption.PlainAPI = true }, false, true},
		"plain DNS":       {func(t *tags) { t.Encryption.PlainDNS = true }, false, true},
		"local port":      {func(t *tags) { t.Encryption.PlainLocal = true }, false, true},
		"issued":          {func(t *tags) { t.Encryption.Issued, t.Encryption.NotAfter = true, 20400 }, true, false},
		"renewed by hand": {func(t *tags) { t.Encryption.NotAfter++ }, true, false},
		"no certificate":  {func(t *tags) { t.Encryption.Role, t.Encryption.NotAfter = "", 0 }, false, true},
		"no role":         {func(t *tags) { t.Encryption.Role = "none" }, false, true},
		"key":             {func(t *tags) { t.Encryption.Key = "ffffffffffffffff" }, true, true},
		"plaintext":       {func(t *tags) { t.Encryption.PlaintextGossip, t.Encryption.PlaintextRPC = true, true }, true, true},
		"cluster":         {func(t *tags) { t.Cluster = wire.ClusterIdentity{ID: "0123456789abcdef"} }, true, true},
		"no tag":          {func(t *tags) { t.Encryption = members.Encryption{} }, false, false},
		"other tag":       {func(t *tags) { t.FailingSink, t.Encryption.Gossip = "file", tlsutil.Strict }, false, false},
	} {
		waits := func(from, to tags, role string, alive int) bool {
			from.Role, to.Role = role, role
			return !new(members.TagSchedule).IsDue(from.Map(), to.Map(), alive, time.Now())
		}
		before, after := clientTags(), clientTags()
		c.change(&after)
		if got, back := waits(before, after, members.RoleClient, 5000), waits(after, before, members.RoleClient, 5000); got != c.waits || back != c.backWaits {
			t.Errorf("%s: the change waits: %t, and its opposite: %t", name, got, back)
		}
		if waits(before, after, members.RoleServer, 5000) || waits(before, after, members.RoleClient, 50) {
			t.Errorf("%s: it waits on a server, or in a small pool", name)
		}
	}
}

// All agents of a large pool get a new key. Few announce it within a minute, and each does so once in the end.
func TestPostponedTagsTrickle(t *testing.T) {
	const agents = 2000
	before, after := clientTags(), clientTags()
	after.Encryption.Key = "ffffffffffffffff"
	announced, next, start := before.Map(), after.Map(), time.Now()
	waiting, count := make([]members.TagSchedule, agents), map[time.Duration]int{}
	for i := range waiting {
		for _, since := range []time.Duration{0, time.Minute, agents * 5 * time.Second, agents * 10 * time.Second} {
			if waiting[i].IsDue(announced, next, agents, start.Add(since)) {
				count[since]++
				break
			}
		}
	}
	early, firstHalf, secondHalf := count[0]+count[time.Minute], count[agents*5*time.Second], count[agents*10*time.Second]
	if early > 40 || firstHalf < agents/3 || secondHalf < agents/3 || early+firstHalf+secondHalf != agents {
		t.Errorf("announcements by time: %v", count)
	}
}
