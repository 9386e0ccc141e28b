package backup

import (
	"net"
	"testing"

	"filippo.io/age"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/test/harness/expect"
)

// For each pair of backup blocks, the leader has one, and another server has the other.
func TestLeaderEncryptsNoLessThanOthers(t *testing.T) {
	ascending := []Settings{{}, {Bucket: "b"}, {Bucket: "b", ServerSideEncryption: "AES256"}, {Bucket: "b", EncryptTo: "age1"}}
	for i, own := range ascending {
		for j, other := range ascending {
			for _, status := range []serf.MemberStatus{serf.StatusAlive, serf.StatusFailed, serf.StatusLeft} {
				server := func(name string, s Settings, status serf.MemberStatus) serf.Member {
					tags := members.Tags{Role: members.RoleServer, Datacenter: "dc1", Build: "1", Protocol: "2", RPCPort: 8300, Backups: s.Encryption()}
					return serf.Member{Name: name, Addr: net.IPv4(10, 0, 0, 1), Status: status, Tags: tags.Map()}
				}
				lan := []serf.Member{server("s1", own, serf.StatusAlive), server("s2", other, status)}
				err := New(Config{Node: "s1", ServerMembers: func() []serf.Member { return lan }}).checkOtherServers(own)
				named := members.Unprotected(lan, nil)
				isWeaker, isNamed := own.enabled() && i < j && status != serf.StatusLeft, len(named) > 0 && named[0].Node == "s1"
				if (err != nil) != isWeaker || isNamed != isWeaker {
					t.Errorf("%+v beside %+v (%s): %v, %v", own, other, status, err, named)
				}
			}
		}
	}
}

// The key is gone after a restart. The operator's confirmation counts only for the settings that it was given for.
func TestEncryptionEndsOnlyOnPurpose(t *testing.T) {
	expect.NotApproved(t, "age")
	key, err := age.GenerateHybridIdentity()
	must(t, err)
	c := newCluster(t, t.TempDir())
	backUpWith := func(encryptTo string, wantHeld bool) {
		t.Helper()
		c.s.EncryptTo = encryptTo
		c.Use(c.s)
		before := c.latest()
		c.step(t.Context(), c.s)
		if n := c.machine.State().Backups(); (c.latest() == before) != wantHeld || (c.Problem() != nil) != wantHeld {
			t.Fatalf("after %s: %+v", before, n)
		}
	}
	for range 2 {
		backUpWith(key.Recipient().String(), false)
		c.AllowLowerSecurity()
		backUpWith("", true)
		c.elect()
		backUpWith("", true)
		c.AllowLowerSecurity()
		backUpWith("", false)
	}

	// Another leader begins to encrypt after the confirmation.
	c.AllowLowerSecurity()
	confirmed := c.Backups
	c.elect()
	backUpWith(key.Recipient().String(), false)
	c.Backups = confirmed
	backUpWith("", true)

	// The cluster is lost, and its successor lacks the key.
	saved := c.snapshot()
	c = newCluster(t, c.s.Path)
	c.restore(saved)
	backUpWith("", true)
	c.AllowLowerSecurity()
	backUpWith("", false)
}
