package encryption

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"lictor/test/harness"
)

// All certificates of a cluster expire, and then each agent reloads with a further CA. No connection could be opened again. So the client
// can report a failed check only if its own connection, and those of Raft, have stayed open.
func TestClusterOutlivesItsCertificates(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	clock := harness.WrongClocks(t).Shared(t)
	c, ca := harness.NewChecked(t), harness.MustCA(t, "CA")
	for _, name := range []string{"s1", "s2", "s3"} {
		c.AddServer(name)
	}
	client := c.AddClient("c1")
	harness.Must(t, c.Strict(ca, map[string]any{"bootstrap_expect": 3}))
	for _, a := range c.Agents() {
		harness.PutTLSFiles(t, a, harness.IssueUntil(t, ca, time.Now().Add(time.Hour), harness.RoleName(a.Server, a.Datacenter)), ca)
		harness.UseDefaultTimers(a) // an election would need new connections
		clock.Give(a)
	}
	harness.Must(t, c.StartAll())
	leader := harness.LeaderOf(t, c)
	harness.AwaitVoters(t, leader, 3)
	report := func(status string) {
		t.Helper()
		_, err := client.Do(http.MethodPut, "/v1/agent/check/update/service:web", fmt.Appendf(nil, `{"Status": %q}`, status))
		harness.Must(t, err)
		harness.Await(t, "the catalog to have the status "+status, func() error {
			var checks []struct{ Status string }
			if err := leader.GetJSON("/v1/health/checks/web", &checks); err != nil || len(checks) != 1 || checks[0].Status != status {
				return fmt.Errorf("it has %v (%v)", checks, err)
			}
			return nil
		})
	}
	_, err := client.Do(http.MethodPut, "/v1/agent/service/register", []byte(`{"Name": "web", "Check": {"TTL": "24h"}}`))
	harness.Must(t, err)
	report("passing")

	clock.Set(2 * time.Hour)
	for _, a := range c.Agents() {
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": slices.Concat(ca.PEM, harness.MustCA(t, "next CA").PEM)}))
		harness.ReloadByCommand(t, a)
	}
	harness.AwaitOutput(t, leader, 2, "A certificate on c1 has expired", "health") // by then, refused connections would have ended
	report("critical")
}
