package takeover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/version"
)

// If its server stops, a Lictor client waits for the next leader and retries, while a Consul client returns the error to
// its caller. So the clients move to Lictor before the servers do, and move back to Consul after the servers.

// takeoverClient is a client agent that is alive.
type takeoverClient struct {
	name   string
	lictor bool
}

// clientsOf asks an agent for the client agents of its datacenter.
func clientsOf(c *cli.HTTPClient) (clients []takeoverClient, _ error) {
	list, err := c.Agent().Members(false)
	for _, m := range list {
		tags := members.ParseTags(m.Tags)
		if tags.Role == members.RoleClient && serf.MemberStatus(m.Status) == serf.StatusAlive {
			clients = append(clients, takeoverClient{m.Name, version.OfMember(tags.Build) != ""})
		}
	}
	return clients, err
}

// clientsLeft maps each client that is not replaced yet to the time when it was last seen.
type clientsLeft map[string]time.Time

// update records the clients that are alive now, and removes the replaced ones. A client is down for a moment while it is
// being replaced. update removes and returns the clients that have been down for longer than awayFor. back is true on the way
// back to Consul.
func (left clientsLeft) update(alive []takeoverClient, back bool, now time.Time) (gone []string) {
	for _, c := range alive {
		left[c.name] = now
		if isReplaced := c.lictor != back; isReplaced {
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
func (left clientsLeft) text(term cli.Terminal) string {
	return fmt.Sprintf("%d to go: %s", len(left), term.SomeOf(slices.Sorted(maps.Keys(left))))
}

// awaitClients waits until the clients run Lictor, or until the operator replaces a server anyway. It returns the current
// list of servers.
func (t *takeover) awaitClients(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	alive, err := t.clients()
	if err != nil {
		return nil, fmt.Errorf("asking for the clients of the cluster: %s", t.c.Explain(err))
	}
	left := clientsLeft{}
	left.update(alive, false, time.Now())
	if len(left) == 0 {
		return servers, nil
	}
	t.say("\nFirst the clients, in any order, several at a time: those of Lictor ask again if their server stops. %s",
		left.text(t.in.Env.Terminal()))
	t.tellHow("each of them")
	t.say("Waiting until they are back ... (to begin with the servers: %s takeover -servers-first)", cli.Program)
	for lastCount := len(left); ; {
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		if alive, err = t.clients(); err != nil {
			continue // the agent that answers may be the one that is being replaced
		}
		if gone := left.update(alive, false, time.Now()); len(gone) > 0 {
			t.say("Not back, and no longer waited for: %s. To see why Lictor does not run, type there: journalctl -u consul -n 20",
				t.in.Env.Terminal().SomeOf(slices.Sorted(slices.Values(gone))))
		}
		if len(left) != lastCount && len(left) > 0 {
			t.say("%s", left.text(t.in.Env.Terminal()))
		}
		lastCount = len(left)
		if servers, err = t.servers(); err != nil {
			continue
		}
		if len(left) == 0 {
			t.say("All clients that are alive run Lictor.")
			return servers, nil
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor }) {
			return servers, nil // the operator has begun with the servers
		}
	}
}

// tellClientsLeft names the clients that are not replaced yet. They work as they are, so the command does not wait for them.
func (t *takeover) tellClientsLeft() {
	alive, _ := t.clients() // after an error the list is empty, and the hint is left out
	left := clientsLeft{}
	left.update(alive, t.back, time.Now())
	if len(left) > 0 {
		t.say("Replace the clients when you like, in any order, several at a time. %s", left.text(t.in.Env.Terminal()))
		t.tellHow("each of them")
	}
}
