package members

import (
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/tlsutil"
)

// Gossip carries only a few tag updates a second, whatever the size of the pool. If thousands of agents changed their tags at the
// same event, such as a step of "lictor secure" or a new key, failure notices and user events would queue behind the updates for
// many minutes. So a client agent in a large pool postpones its updates, and its tags lag. This file has the rule for the
// announcing agent and for the readers of its tags.

// smallPool is the size up to which all members of a pool can announce themselves within about half a minute.
const smallPool = 90

// announceEvery is the average time between two postponed announcements in the whole pool.
const announceEvery = 10 * time.Second

// smallPoolInTest replaces smallPool if it is not zero.
var smallPoolInTest atomic.Int64

// SetSmallPoolForTest makes pools with more than size members count as large in this process, until restore is called.
func SetSmallPoolForTest(size int) (restore func()) {
	smallPoolInTest.Store(int64(size))
	return func() { smallPoolInTest.Store(0) }
}

// TagsMayLag reports whether the tags of a member with this role may be hours out of date.
//
// The member's Encryption is then a lower bound: the member protects its traffic at least as well as the tag says.
// Encryption.Key, Encryption.NotAfter, the flags about accepted plaintext, and Tags.Cluster may be stale. All other tags are up
// to date.
//
// The member itself passes the number of live members as poolSize. A reader passes the number of all members that it knows, in
// any status, so that the result is also true for a member that went down while the pool was larger.
func TagsMayLag(role string, poolSize int) bool {
	limit := smallPool
	if size := smallPoolInTest.Load(); size > 0 {
		limit = int(size)
	}
	return role == RoleClient && poolSize > limit
}

// PoolSize returns the poolSize that a reader of tags passes to TagsMayLag.
func PoolSize(pool Lookup) int {
	return pool.CountMembers(serf.StatusAlive, serf.StatusLeaving, serf.StatusLeft, serf.StatusFailed)
}

// TagSchedule decides when an agent announces new tags in the LAN pool. The zero value is ready. It is not safe for concurrent use.
type TagSchedule struct {
	due time.Time // when the postponed announcement is due; zero if there is none
}

// IsDue reports whether the agent must now replace oldTags with newTags. If the update may be postponed, the first call chooses a
// random time for it. The caller must call IsDue whenever the tags may have changed, and every few seconds.
func (s *TagSchedule) IsDue(oldTags, newTags map[string]string, liveMembers int, now time.Time) bool {
	if maps.Equal(oldTags, newTags) {
		s.due = time.Time{}
		return false
	}
	if TagsMayLag(newTags["role"], liveMembers) && mayPostpone(oldTags, newTags) {
		if s.due.IsZero() {
			size := max(liveMembers, smallPool) // a pool that counts as large in a test waits as long as a real one
			s.due = now.Add(rand.N(time.Duration(size) * announceEvery))
		}
		if now.Before(s.due) {
			return false
		}
	}
	s.due = time.Time{}
	return true
}

// mayPostpone reports whether the update from oldTags to newTags may be postponed. It may if only the tags for encryption and for
// the cluster change, and the encryption does not become weaker. Readers rely on that: see TagsMayLag.
func mayPostpone(oldTags, newTags map[string]string) bool {
	otherTags := func(tags map[string]string) map[string]string {
		tags = maps.Clone(tags)
		delete(tags, EncryptionTag)
		delete(tags, clusterTag)
		return tags
	}
	old, _ := ParseEncryption(oldTags[EncryptionTag]) // a tag that cannot be read is unknown
	current, _ := ParseEncryption(newTags[EncryptionTag])
	return old.Known() && !current.isWeakerThan(old) && maps.Equal(otherTags(oldTags), otherTags(newTags))
}

// isWeakerThan reports whether e lacks any protection that o has. The certificate of e counts as weaker in three cases:
//   - It has another role, and that role is not "client".
//   - It expires sooner, and the agent does not renew it by itself.
//   - The servers have issued the certificate of o, but not that of e.
func (e Encryption) isWeakerThan(o Encryption) bool {
	lost := func(had, has bool) bool { return had && !has }
	opened := func(was, is bool) bool { return is && !was }
	lowerPosture := e.Gossip < o.Gossip || e.RPC < o.RPC
	lostCheck := lost(o.Hostname, e.Hostname) || lost(o.RefusesGossip, e.RefusesGossip) || lost(o.RefusesRPC, e.RefusesRPC)
	openedPort := opened(o.PlainAPI, e.PlainAPI) || opened(o.PlainDNS, e.PlainDNS) || opened(o.PlainLocal, e.PlainLocal)
	otherRole := o.Role != "" && e.Role != o.Role && e.Role != tlsutil.RoleClient.String()
	expiresSooner := !e.Issued && e.NotAfter < o.NotAfter
	return lowerPosture || lostCheck || openedPort || otherRole || expiresSooner || lost(o.Issued, e.Issued)
}
