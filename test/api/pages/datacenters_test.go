package pages

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// switchShows loads the manual until the datacenter switch has these links.
func (b *browser) switchShows(want string) {
	b.t.Helper()
	poll(b.t, "a switch with "+want, func() error {
		b.visit("docs")
		got := eval[string](b, `[...document.querySelectorAll(".datacenters a")].map((e) => e.textContent).join(", ")`)
		if got != want {
			return fmt.Errorf("it has %s", got)
		}
		return nil
	})
}

// The visitor has no permissions at all.
func TestSwitchMarksADatacenterThatIsDown(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c := cluster(t)
	near, client, far := c.AddServer("near"), c.AddClient("client"), c.AddServer("far")
	for _, a := range c.Agents() {
		config(t, a, keys{"primary_datacenter": "dc1", "acl": keys{"enabled": true, "default_policy": "deny",
			"tokens": keys{"initial_management": rootToken, "agent": rootToken, "replication": rootToken}}})
	}
	c.Token(rootToken)
	near.Set(keys{"bootstrap": true})
	far.Datacenter = "dc2"
	far.Set(keys{"datacenter": "dc2", "bootstrap": true, "retry_join": []string{}, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	must(t, c.StartAll())
	b := open(t, client)
	b.switchShows("dc1, dc2")

	status := func(page string) int {
		_, err := client.Get("/ui/" + page)
		if e, ok := errors.AsType[*harness.StatusError](err); ok {
			return e.Code
		}
		must(t, err)
		return http.StatusOK
	}
	if code := status("services?dc=nope"); code != http.StatusNotFound {
		t.Errorf("an unknown datacenter has the status %d", code)
	}

	must(t, far.Signal(syscall.SIGSTOP)) // its connections stay open, as if the link were cut
	b.switchShows("dc1, dc2 down")
	must(t, far.Signal(syscall.SIGCONT))
	b.switchShows("dc1, dc2")

	far.Kill()
	b.switchShows("dc1, dc2 down")
	if code := status("services?dc=dc2"); code == http.StatusNotFound {
		t.Errorf("a datacenter that is down has the status %d", code)
	}
	poll(t, "gossip to notice the failure", func() error {
		if members, err := near.Members(true); err != nil || members["far.dc2"] != "failed" {
			return fmt.Errorf("%v, %v", members, err)
		}
		return nil
	})
	if page, err := near.Get("/ui/docs"); err != nil || !strings.Contains(string(page), `>dc2 <span class="state bad">down<`) {
		t.Errorf("the first page of another agent does not mark dc2: %v\n%s", err, page)
	}

	must(t, far.Start())
	b.switchShows("dc1, dc2")
	harness.AwaitOutput(t, far, 0, "", "leave")
	_, err := far.Wait()
	must(t, err)
	b.switchShows("dc1")
	b.visit("services?dc=dc2")
	b.reads(`There is no datacenter "dc2"`)
}
