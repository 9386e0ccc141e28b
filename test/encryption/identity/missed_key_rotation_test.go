package identity

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/trust/enroll"
	"lictor/test/harness"
)

// A client and a server are off while the cluster changes its gossip key and removes the old
// one. They come back without anybody's help, and forget the old key too.
func TestAgentThatMissedAKeyRotation(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c, s1, s2, _, client := startThreeServersAndClient(t)
	late := []*harness.Agent{client, s2}
	killAndAwaitFailure(t, s1, late...)
	old := onlyGossipKey(t, s1)
	harness.Must(t, rotateByHand(c, s1, old))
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

// A member is off during some commands of a rotation by hand, and ends up with the cluster's keyring. The trust statement is not enough
// for that: it names no key that was only installed, and without a leader no client gets a key from a server.
func TestMemberThatMissedKeyringCommands(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const next, spare = harness.OtherGossipKey, harness.GossipKey
	install, use, removeOld := "-install="+next, "-use="+next, "-remove=OLD"
	for name, row := range map[string]struct {
		seen, missed []string
		losesLeader  bool
	}{
		"use":                    {seen: []string{install}, missed: []string{use, removeOld}},
		"use, and no leader":     {seen: []string{install}, missed: []string{use, removeOld}, losesLeader: true},
		"removal of the old key": {seen: []string{install, use}, missed: []string{removeOld}},
		"removal of a spare key": {seen: []string{"-install=" + spare, install, use}, missed: []string{removeOld, "-remove=" + spare}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, s1, s2, s3, client := startThreeServersAndClient(t)
			old := onlyGossipKey(t, s1)
			run := func(flags []string) {
				for _, flag := range flags {
					harness.AwaitOutput(t, s1, 0, "", "keyring", strings.Replace(flag, "=OLD", "="+old, 1))
				}
			}
			run(row.seen)
			late := []*harness.Agent{client, s2}
			killAndAwaitFailure(t, s1, late...)
			harness.AwaitLeader(t, s1)
			run(row.missed)
			if row.losesLeader {
				s3.Kill()
				awaitNoLeader(t, s1)
				late = late[:1]
			}
			for _, a := range late {
				harness.Must(t, a.Start())
				pools := []string{"local"}
				if a.Server {
					pools = append(pools, "remote")
				}
				for _, pool := range pools {
					harness.Await(t, a.Name+" to have only the new key in "+pool+".keyring", func() error {
						if ring, err := a.Keyring(pool); strings.Trim(ring, `[]"`) != next {
							return fmt.Errorf("it has %s, %v", ring, err)
						}
						return nil
					})
				}
			}
			if !row.losesLeader {
				harness.Must(t, c.WaitMembers())
			}
		})
	}
}

func startThreeServersAndClient(t *testing.T) (c *harness.Cluster, s1, s2, s3, client *harness.Agent) {
	t.Helper()
	c = harness.NewChecked(t)
	s1 = c.AddServer("s1")
	s1.Set(harness.QuickProbes)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	s2, s3, client = c.AddServer("s2"), c.AddServer("s3"), c.AddClient("c1")
	for _, server := range []*harness.Agent{s2, s3} {
		server.Set(harness.QuickProbes)
		harness.Must(t, server.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	}
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s1)))
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, s1, 3) // a change of the key counts only if a majority of the voters has made it
	return c, s1, s2, s3, client
}

// A rotation by hand fails while the majority of the servers is down, and succeeds when the operator follows the advice.
func TestKeyRotationByHandWithoutQuorum(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c, s1, s2 := startWithoutQuorum(t)
	old := onlyGossipKey(t, s1)
	if err := rotateByHand(c, s1, old); err == nil || !strings.Contains(err.Error(), "Restore the quorum, and repeat") {
		t.Fatalf("the rotation without a majority: %v", err)
	}
	harness.Must(t, s2.Start())
	awaitOnlyOff(t, s1, nil)
	harness.AwaitLeader(t, s2)
	harness.Await(t, "the repeated rotation", func() error { return rotateByHand(c, s1, old) })
	for _, a := range []*harness.Agent{s1, s2} {
		if onlyGossipKey(t, a) != harness.OtherGossipKey {
			t.Errorf("%s does not use the new key", a.Name)
		}
	}
}

// startWithoutQuorum starts two servers and some clients, kills s2, and waits until s1 has stepped down.
func startWithoutQuorum(t *testing.T, clients ...string) (c *harness.Cluster, s1, s2 *harness.Agent) {
	t.Helper()
	c = harness.NewChecked(t)
	s1 = c.AddServer("s1")
	s1.Set(harness.QuickProbes)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	s2 = c.AddServer("s2")
	harness.Must(t, s2.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	harness.AwaitVoters(t, s1, 2)
	for _, name := range clients {
		harness.Must(t, c.AddClient(name).Start("-join-token="+harness.JoinToken(t, c, s1)))
	}
	harness.Must(t, c.WaitMembers())
	for _, a := range c.Agents() {
		harness.Await(t, "a trust statement with both servers", func() error {
			if addrs := (enroll.Agent{DataDir: a.DataDir()}).Statement().Addrs(); len(addrs) != 2 {
				return fmt.Errorf("%s has %v", a.Name, addrs)
			}
			return nil
		})
	}

	killAndAwaitFailure(t, s1, s2)
	awaitNoLeader(t, s1)
	return c, s1, s2
}

func awaitNoLeader(t *testing.T, server *harness.Agent) {
	t.Helper()
	harness.Await(t, server.Name+" to have no leader", func() error {
		if leader, err := server.Get("/v1/status/leader"); strings.TrimSpace(string(leader)) != `""` {
			return fmt.Errorf("the leader is %s, %v", leader, err)
		}
		return nil
	})
}

// killAndAwaitFailure kills agents, and waits until a server has noticed that. Until then, keyring commands would wait for their answers.
func killAndAwaitFailure(t *testing.T, server *harness.Agent, agents ...*harness.Agent) {
	t.Helper()
	isOff := map[string]bool{}
	for _, a := range agents {
		a.Kill()
		isOff[a.Name] = true
	}
	awaitOnlyOff(t, server, isOff)
}

// awaitOnlyOff waits until both pools of a server show exactly the other nodes as alive.
func awaitOnlyOff(t *testing.T, server *harness.Agent, isOff map[string]bool) {
	t.Helper()
	for _, wan := range []bool{false, true} {
		harness.Await(t, server.Name+" to notice who is off", func() error {
			members, err := server.Members(wan)
			for name, status := range members {
				if node, _, _ := strings.Cut(name, "."); (status == "alive") == isOff[node] {
					err = fmt.Errorf("%s is %s", name, status)
				}
			}
			return err
		})
	}
}

func onlyGossipKey(t *testing.T, a *harness.Agent) string {
	t.Helper()
	ring, err := a.Keyring("local")
	harness.Must(t, err)
	wanRing, err := a.Keyring("remote")
	harness.Must(t, err)
	if strings.Contains(ring, ",") || wanRing != ring {
		t.Fatalf("%s has several gossip keys", a.Name)
	}
	return strings.Trim(ring, `[]"`)
}

// rotateByHand replaces the old key with harness.OtherGossipKey. It stops at the first command that fails.
func rotateByHand(c *harness.Cluster, a *harness.Agent, old string) error {
	for _, step := range [][]string{{"-install", harness.OtherGossipKey}, {"-use", harness.OtherGossipKey}, {"-remove", old}} {
		r, err := a.CLI(c.Dir, "keyring", step[0]+"="+step[1])
		if err != nil {
			return err
		}
		if r.Code != 0 {
			return fmt.Errorf("keyring %s: %s", step[0], r.Stderr)
		}
	}
	return nil
}
