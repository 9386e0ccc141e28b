package command

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/version"
)

// A client of Lictor whose server stops waits for the next leader, and asks again. One of Consul gives the error to its caller.
// So the clients get Lictor before the servers do, and go back to Consul after them.

// takeoverClient is a client agent that is alive.
type takeoverClient struct {
	name   string
	lictor bool
}

// clientsOf asks an agent for the client agents of its datacenter.
func clientsOf(c *httpClient) (clients []takeoverClient, _ error) {
	list, err := c.Agent().Members(false)
	for _, m := range list {
		if tags := members.ParseTags(m.Tags); tags.Role == members.RoleClient && serf.MemberStatus(m.Status) == serf.StatusAlive {
			clients = append(clients, takeoverClient{m.Name, version.OfMember(tags.Build) != ""})
		}
	}
	return clients, err
}

// clientsLeft has the clients that are not replaced yet, each with the time at which it was last seen.
type clientsLeft map[string]time.Time

// update takes note of the clients that are alive now. A client that is being replaced is away for a moment. update returns
// the names of those that stay away, and forgets them.
func (left clientsLeft) update(alive []takeoverClient, back bool, now time.Time) (gone []string) {
	for _, c := range alive {
		if left[c.name] = now; c.lictor != back {
			delete(left, c.name)
		}
	}
	for name, seen := range left {
		if now.Sub(seen) > awayFor {
			gone = append(gone, name)
			delete(left, name)
		}
	}
	return gone
}

// text returns how many clients are left, and some of their names.
func (left clientsLeft) text(term terminal) string {
	return fmt.Sprintf("%d to go: %s", len(left), term.someOf(slices.Sorted(maps.Keys(left))))
}

// awaitClients waits until the clients run Lictor, or the operator begins with the servers anyway. It returns the servers as
// they are then.
func (t *takeover) awaitClients(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	alive, err := t.clients()
	if err != nil {
		return nil, fmt.Errorf("asking for the clients of the cluster: %s", t.c.explain(err))
	}
	left := clientsLeft{}
	if left.update(alive, false, time.Now()); len(left) == 0 {
		return servers, nil
	}
	t.say("\nFirst the clients, in any order, several at a time: those of Lictor ask again if their server stops. %s", left.text(t.in.env.terminal()))
	t.tellHow("each of them")
	t.say("Waiting until they are back ... (to begin with the servers: %s takeover -servers-first)", program)
	for told := len(left); ; {
		if err := pause(ctx, time.Second); err != nil {
			return nil, err
		}
		if alive, err = t.clients(); err != nil {
			continue // the agent that answers may be the one that is being replaced
		}
		if gone := left.update(alive, false, time.Now()); len(gone) > 0 {
			t.say("Not back, and no longer waited for: %s. To see why Lictor does not run, type there: journalctl -u consul -n 20", t.in.env.terminal().someOf(slices.Sorted(slices.Values(gone))))
		}
		if len(left) != told && len(left) > 0 {
			t.say("%s", left.text(t.in.env.terminal()))
		}
		told = len(left)
		if servers, err = t.servers(); err != nil {
			continue
		}
		if len(left) == 0 {
			t.say("All clients that are alive run Lictor.")
			return servers, nil
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor }) {
			return servers, nil
		}
	}
}

// tellClientsLeft names the clients that are not replaced yet. They work as they are, so the command does not wait for them.
func (t *takeover) tellClientsLeft() {
	alive, _ := t.clients() // this is only a hint
	left := clientsLeft{}
	if left.update(alive, t.back, time.Now()); len(left) > 0 {
		t.say("Replace the clients when you like, in any order, several at a time. %s", left.text(t.in.env.terminal()))
		t.tellHow("each of them")
	}
}
