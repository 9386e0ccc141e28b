package rehearsal_test

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// sessionForms returns the bodies of requests for sessions, with each field for checks in each of its forms.
func sessionForms() (bodies []string) {
	for _, checks := range []string{``, `null`, `[]`, `["disk"]`, `["serfHealth", "disk", "disk"]`, `["service:db"]`} {
		for _, nodeChecks := range []string{``, `null`, `[]`, `["disk"]`} {
			for _, serviceChecks := range []string{``, `[]`, `[{"ID": "service:db"}]`} {
				body := fmt.Sprintf(`{"Node": "S1", "Name": "form %d"`, len(bodies))
				for field, list := range map[string]string{"Checks": checks, "NodeChecks": nodeChecks, "ServiceChecks": serviceChecks} {
					if list != "" {
						body += fmt.Sprintf(`, %q: %s`, field, list)
					}
				}
				bodies = append(bodies, body+"}")
			}
		}
	}
	return bodies
}

// However a session names its checks, the rehearsal passes, and a failed check ends the same sessions as in Consul.
func TestSessionsOfEveryForm(t *testing.T) {
	t.Parallel()
	c, ttl := newCluster(t), keys{"ttl": "1h", "status": "passing"}
	s := startServer(t, c, "s1", consul.Find(t).Program, keys{
		"check": keys{"id": "disk", "name": "disk", "ttl": "1h", "status": "passing"}, "service": keys{"name": "db", "check": ttl},
	})
	client := c.AddClient("lictor")
	must(t, client.Start())
	awaitHealthy(t, client)
	setDisk := func(verb, status string) {
		write(t, s, http.MethodPut, "/v1/agent/check/"+verb+"/disk", "")
		must(t, harness.Poll("the check to be "+status, func() error {
			var checks []struct{ CheckID, Status string }
			err := s.GetJSON("/v1/health/node/s1", &checks)
			if err == nil && (len(checks) != 3 || !slices.Contains(checks, struct{ CheckID, Status string }{"disk", status})) {
				return fmt.Errorf("the checks are %v", checks)
			}
			return err
		}))
	}
	createAll := func() (ids []string) {
		setDisk("pass", "passing")
		for _, body := range sessionForms() {
			ids = append(ids, write(t, s, http.MethodPut, "/v1/session/create", body), write(t, client, http.MethodPut, "/v1/session/create", body))
		}
		return ids
	}
	// survivors fails the check, and returns the positions of the sessions that remain.
	survivors := func(ids []string) (positions []int) {
		setDisk("fail", "critical")
		var left []struct{ ID string }
		must(t, s.GetJSON("/v1/session/list", &left))
		for i, id := range ids {
			if slices.Contains(left, struct{ ID string }{id}) {
				positions = append(positions, i)
			}
		}
		return positions
	}
	want := survivors(createAll())
	ids := createAll()
	for _, a := range c.Agents() {
		if got := countOf(report(t, a, 0), "sessions"); got.Same < len(ids) { // this also makes the server save a snapshot
			t.Errorf("through %s: %+v", a.Name, got)
		}
	}
	restartAs(t, s, "")
	if got := survivors(ids); !slices.Equal(got, want) || len(want) == len(ids) {
		t.Errorf("of %d sessions, Lictor keeps %v, and Consul %v", len(ids), got, want)
	}
}
