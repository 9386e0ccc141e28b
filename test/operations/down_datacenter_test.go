package operations

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// A datacenter is down while the only server of this one restarts. It stays known until the operator follows the advice of lictor health.
func TestDatacenterThatIsDownSurvivesARestart(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, client, far := c.AddServer("near"), c.AddClient("client"), c.AddServer("far")
	near.Set(harness.Keys{"bootstrap": true})
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	_, err := far.Do(http.MethodPut, "/v1/catalog/register", []byte(`{"Node": "pg", "Address": "192.0.2.7", "Service": {"Service": "db"}}`))
	harness.Must(t, err)
	_, err = near.Do(http.MethodPost, "/v1/query", []byte(`{"Name": "db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}}`))
	harness.Must(t, err)
	expect := func(rcode int, datacenters ...string) {
		t.Helper()
		for _, a := range []*harness.Agent{near, client} {
			harness.Await(t, fmt.Sprintf("%s to list %s, and to answer %s", a.Name, datacenters, dns.RcodeToString[rcode]), func() error {
				var listed []string
				if err := a.GetJSON("/v1/catalog/datacenters", &listed); err != nil || !slices.Equal(listed, datacenters) {
					return fmt.Errorf("it lists %s, %v", listed, err)
				}
				rcodes := map[string]int{"db.service.dc2.consul.": rcode, "pg.node.dc2.consul.": rcode, "db.query.consul.": rcode}
				if rcode == dns.RcodeServerFailure { // a failover finds no instance in a datacenter that is down
					rcodes["db.query.consul."] = dns.RcodeNameError
				}
				for name, want := range rcodes {
					if m, err := dns.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), a.Addr("8600")); err != nil || m.Rcode != want {
						return fmt.Errorf("%s: %v, %v", name, m, err)
					}
				}
				return nil
			})
		}
	}
	restart := func() {
		near.Kill()
		harness.Must(t, near.Launch())
		harness.AwaitLeader(t, near)
	}
	expect(dns.RcodeSuccess, "dc1", "dc2")

	far.Kill()
	restart()
	expect(dns.RcodeServerFailure, "dc1", "dc2")
	harness.AwaitOutput(t, near, 2, "No server in datacenter dc2 responds", "health")

	harness.AwaitOutput(t, near, 0, "", "force-leave", "-wan", "-prune", "far.dc2")
	expect(dns.RcodeNameError, "dc1")
	harness.AwaitOutput(t, near, 0, "", "health")
	restart()
	expect(dns.RcodeNameError, "dc1")
}
