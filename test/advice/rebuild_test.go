package advice

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// In these tests, the only server is lost, and a new cluster gets the key of the CA that the client trusts.

// sameGossipKey lets the client use the new servers even if it does not follow their trust statements.
var sameGossipKey = harness.Keys{"encrypt": firstKey}

// rebuild replaces the cluster of a server by an empty one with the same CA.
func (on console) rebuild() {
	on.t.Helper()
	const file = "data/authority/ca-key.pem"
	key := on.read(file)
	on.Kill()
	harness.Must(on.t, os.RemoveAll(on.DataDir()))
	harness.Must(on.t, os.MkdirAll(on.DataDir()+"/authority", 0o700))
	on.put(file, key)
	on.restart("-authority")
	on.writes()
}

// misses suspends an agent during some steps.
func (on console) misses(steps func()) {
	on.t.Helper()
	harness.Must(on.t, on.Signal(syscall.SIGSTOP))
	steps()
	harness.Must(on.t, on.Signal(syscall.SIGCONT))
}

func (on console) putSnapshotOfConsul() {
	on.t.Helper()
	snapshot, err := os.ReadFile("../testdata/takeover/consul.snap")
	harness.Must(on.t, err)
	on.put("old.snap", snapshot)
}

// isFollowedBy waits until a client has a row in the roster of this server, and takes a new gossip key from it.
func (on console) isFollowedBy(client console) {
	on.t.Helper()
	client.writes()
	on.says("members", client.Name+" "+client.IP)
	on.says("keyring -rotate", "2 of 2")
	on.stopsSaying("health", "cannot follow")
}

func TestClientsFollowASnapshotWithoutTheirCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	saveAndRotate := func(s console) {
		s.runs("snapshot save old.snap")
		s.runs("authority rotate")
		s.runs("authority rotate -finish")
	}
	for name, test := range map[string]struct {
		save     func(console)
		settings harness.Keys
	}{
		"from Consul":                      {console.putSnapshotOfConsul, nil},
		"from Consul, the same gossip key": {console.putSnapshotOfConsul, sameGossipKey},
		"from before a rotation":           {saveAndRotate, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := authorityConsole(t, test.settings)
			client := s.admit("c1")
			test.save(s)
			client.misses(func() {
				s.rebuild()
				s.runs("snapshot restore old.snap")
			})
			if strings.HasPrefix(name, "from Consul") {
				s.runs("force-leave d1") // the snapshot's server, as the guide says
			}
			s.isFollowedBy(client)
			if log := client.Log().String(); strings.Contains(log, "raft away") {
				t.Errorf("the client advises to give up a cluster:\n%s", log)
			}
		})
	}
}

// The new cluster has admitted a member before the restore, so it keeps the numbers of its statements.
func TestAdviceForRestoreIntoClusterWithMembers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	s.rebuild()
	s.admit("c2")
	s.putSnapshotOfConsul()
	client.restart(s.joinToken(s.runs("snapshot restore old.snap")))
	client.writes()
}

// Nothing is restored. The client seems to work, but would miss every revocation.
func TestAdviceForRebuildWithoutSnapshot(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t, sameGossipKey)
	client := s.admit("c1")
	client.misses(func() {
		s.rebuild()
		s.admit("s2")
		s.admit("s3")
		harness.AwaitVoters(t, s.Agent, 3)
	})
	client.writes()
	message := s.await("health", "fail, and name the client", func(status int, output string) bool {
		return status == 2 && strings.Contains(output, "cannot follow the servers") && !strings.Contains(output, "Notice: These members")
	})
	s.says("evict -yes s3", "c1 (it cannot follow the servers: rejoin it with a join token)")
	client.restart(s.joinToken(message))
	s.says("evict -yes s3", evictionDone)
	s.stopsSaying("health", "cannot follow")
}
