package upgrade

import (
	"fmt"
	"testing"

	"lictor/test/harness"
)

// These two record testdata/releases/*-forks.tar.gz with a1d8a85a, and *-revoked.tar.gz with 74cbb9f8.

func TestRecordForks(t *testing.T) {
	if *archiveFlag == "" {
		t.Skip("make archive-release runs it")
	}
	c := harness.NewChecked(t)
	first, stolenEarly, second, last := c.AddServer("first"), c.AddServer("stolen"), c.AddServer("second"), c.AddServer("last")
	client, down := c.AddClient("client"), c.AddClient("down")
	for _, a := range c.Agents() {
		harness.Configure(t, a, harness.Keys{"leave_on_terminate": false}, harness.QuickProbes)
		a.Set(harness.LongLease)
		a.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "100ms"}})
	}
	admit := func(agents ...*harness.Agent) {
		for _, a := range agents {
			harness.Must(t, a.Start("-join-token="+harness.JoinToken(t, c, first, fmt.Sprint("-server=", a.Server))))
		}
		harness.Must(t, c.WaitMembers())
	}
	first.Alone = true
	harness.Must(t, first.Start("-authority"))
	admit(stolenEarly, client, down)
	harness.AwaitVoters(t, first, 2)
	awaitTrust(t, c, "both servers", func(s storedTrust) bool { return s.servers == 2 })
	harness.MakeLeader(t, first)
	evict(t, first, "", stolenEarly) // one of two servers is no majority
	stolenEarly.Kill()
	awaitTrust(t, c, "a fork", func(s storedTrust) bool { return s.forks > 0 })
	admit(second, last)
	harness.AwaitVoters(t, first, 3)
	awaitTrust(t, c, "three servers and a fork", func(s storedTrust) bool { return s.servers == 3 && s.forks > 0 })
	m := manifest{JoinToken: joinToken(t, c, first, ""), Trust: awaitSameEncryption(t, c, fingerprints{})}
	_, err := client.Do("PUT", "/v1/kv/data/key", []byte("value"))
	harness.Must(t, err)
	stopAndPack(t, *archiveFlag, c, m, []*harness.Agent{stolenEarly}, down, map[*harness.Agent][]string{first: {"/v1/kv/data/?recurse"}})
}

func TestRecordRevoked(t *testing.T) {
	if *archiveFlag == "" {
		t.Skip("make archive-release runs it")
	}
	c := harness.NewChecked(t)
	s1, s2, revoked, off := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("revoked"), c.AddClient("off")
	for _, a := range c.Agents() {
		harness.Configure(t, a, harness.Keys{"leave_on_terminate": false}, harness.QuickProbes)
		a.Set(harness.LongLease)
	}
	s1.Alone = true
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	harness.Must(t, s2.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	for _, a := range []*harness.Agent{off, revoked} {
		harness.Must(t, a.Start("-join-token="+harness.JoinToken(t, c, s1)))
	}
	harness.Must(t, c.WaitMembers())
	harness.AwaitVoters(t, s1, 2)
	harness.RunWithToken(t, c, s1, "", "authority revoke", revoked.Name)
	revoked.Kill()
	m := manifest{JoinToken: joinToken(t, c, s1, ""), Trust: awaitSameEncryption(t, c, fingerprints{})}
	_, err := off.Do("PUT", "/v1/kv/data/key", []byte("value"))
	harness.Must(t, err)
	stopAndPack(t, *archiveFlag, c, m, []*harness.Agent{revoked}, off, map[*harness.Agent][]string{s1: {"/v1/kv/data/?recurse"}})
}
