package identity

import (
	"fmt"
	"strings"
	"testing"

	"lictor/test/harness"
)

// A client and a server are off while the cluster changes its gossip key and removes the old
// one. They come back without anybody's help, and forget the old key too.
func TestAgentThatMissedAKeyRotation(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1 := c.AddServer("s1")
	s1.Set(harness.QuickProbes)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	s2, s3, client := c.AddServer("s2"), c.AddServer("s3"), c.AddClient("c1")
	for _, server := range []*harness.Agent{s2, s3} {
		server.Set(harness.QuickProbes)
		harness.Must(t, server.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	}
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s1)))
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, s1, 3) // a change of the key counts only if a majority of the voters has made it

	late := []*harness.Agent{client, s2}
	for _, a := range late {
		a.Kill()
	}
	for _, wan := range []bool{false, true} { // otherwise the commands wait for their answers
		harness.Await(t, "s1 to notice who is off", func() error {
			members, err := s1.Members(wan)
			for name, status := range members {
				if isOff := name == "c1" || strings.HasPrefix(name, "s2"); (status == "alive") == isOff {
					err = fmt.Errorf("%s is %s", name, status)
				}
			}
			return err
		})
	}
	ring, err := s1.Keyring("local")
	harness.Must(t, err)
	old := strings.Trim(ring, `[]"`)
	for _, step := range []string{"-install=" + harness.OtherGossipKey, "-use=" + harness.OtherGossipKey, "-remove=" + old} {
		r, err := s1.CLI(c.Dir, "keyring", step)
		harness.Must(t, err)
		if r.Code != 0 {
			t.Fatalf("keyring %s: %s", strings.SplitN(step, "=", 2)[0], r.Stderr)
		}
	}
	for _, a := range late {
		harness.Must(t, a.Start())
	}
	harness.Must(t, c.WaitMembers())
	for _, a := range late {
		harness.WantLog(t, a, 0, "missed a gossip key rotation")
		ring, err := a.Keyring("local")
		harness.Must(t, err)
		if !strings.Contains(ring, harness.OtherGossipKey) || strings.Contains(ring, old) {
			t.Errorf("%s has other keys than the cluster", a.Name)
		}
	}
}
