package upgrade

import (
	"net/http"
	"os"
	"testing"

	"lictor/test/harness"
)

// The data of a release without a roster opens: its revocations count, and a member that was off during the upgrade gets a row. With that
// row, it comes back after the eviction of a server.
func TestUpgradeToRoster(t *testing.T) {
	if os.Getenv("LICTOR_TEST_OLD_COMMIT") == "" || olderProgramHasRoster(t) {
		t.Skip("make test-upgrade-older runs it, for the releases without a roster")
	}
	old := olderProgram(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Logs.Before = true
	s1, s2, off, revoked := c.AddServer("s1"), c.AddServer("s2"), c.AddClient("off"), c.AddClient("revoked")
	for _, a := range c.Agents() {
		harness.RunOlder(a, old)
		harness.Configure(t, a, harness.LongLease)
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
	off.Kill()
	revoked.Kill()

	mark := revoked.Log().Mark()
	for _, a := range []*harness.Agent{s2, s1, off, revoked} {
		a.Kill()
		a.Wrap()
		harness.Must(t, a.Start())
		harness.AwaitLeader(t, s1)
	}
	harness.WantLog(t, revoked, mark, "the peer refused our certificate")
	revoked.Kill()
	harness.WantLog(t, off, 0, "the cluster has recorded the key of this agent")
	awaitTrust(t, c, "both servers", func(s storedTrust) bool { return s.servers == 2 })
	off.Kill()

	harness.RunWithToken(t, c, s1, "", "evict", "-yes", "-force", s2.Name)
	harness.Must(t, off.Start())
	harness.Await(t, "a write through the member", func() error {
		_, err := off.Do(http.MethodPut, "/v1/kv/back", nil)
		return err
	})
	s2.Kill()
}
