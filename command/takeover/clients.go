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
// order.go has the exception.

// takeoverClient is a client agent that is alive.
type takeoverClient struct {
	name   string
	lictor bool
}

// clientsOf asks an agent for the client agents of its datacenter.
func clientsOf(c *cli.HTTPClient) (clients []takeoverClient, _ error) {
	list, err := c.Agent().Members(false) // the LAN pool
	for _, m := range list {
		tags := members.ParseTags(m.Tags)
		if tags.Role == members.RoleClient && serf.MemberStatus(m.Status) == serf.StatusAlive {
			clients = append(clients, takeoverClient{m.Name, version.OfMember(tags.Build) != ""})
		}
	}
	return clients, err
}

// pendingClients maps each client that is not replaced yet to the time when it was last seen.
type pendingClients map[string]time.Time

// update records the clients that are alive now, and removes the replaced ones. A client is down for a moment while it is being
// replaced. update removes and returns the clients that have been down for longer than maxDowntime.
func (pending pendingClients) update(liveClients []takeoverClient, isReplaced func(takeoverClient) bool, now time.Time) (timedOut []string) {
	for _, c := range liveClients {
		pending[c.name] = now
		if isReplaced(c) {
			delete(pending, c.name)
		}
	}
	for name, lastSeen := range pending {
		if now.Sub(lastSeen) > maxDowntime {
			timedOut = append(timedOut, name)
			delete(pending, name)
		}
	}
	return timedOut
}

func runsLictor(c takeoverClient) bool { return c.lictor }

// text returns how many clients are not replaced yet, and some of their names.
func (pending pendingClients) text(term cli.Terminal) string {
	return fmt.Sprintf("%d to go: %s", len(pending), term.SomeOf(slices.Sorted(maps.Keys(pending))))
}

// awaitClients waits until the clients run Lictor, or until the operator replaces a server anyway. It returns the current
// list of servers.
func (t *takeover) awaitClients(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	liveClients, err := t.clients()
	if err != nil {
		return nil, fmt.Errorf("list the cluster's clients: %s", t.c.Explain(err))
	}
	pending := pendingClients{}
	pending.update(liveClients, runsLictor, time.Now()) // a rollback does not wait for the clients
	if len(pending) == 0 {
		return servers, nil
	}
	t.say("\nReplace the clients first, in any order, several at a time: Lictor clients retry requests if their server stops. %s",
		pending.text(t.in.Env.Terminal()))
	t.warnOfUnknownOrder()
	t.tellHowToReplace("each of them")
	t.say("Waiting until they are back ... (to begin with the servers: %s takeover -servers-first)", cli.Program)
	for lastCount := len(pending); ; {
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		if liveClients, err = t.clients(); err != nil {
			continue // the agent that answers may be the one that is being replaced
		}
		if timedOut := pending.update(liveClients, runsLictor, time.Now()); len(timedOut) > 0 {
			t.say("No longer waiting for these clients, which have not come back: %s. To see why Lictor is not running, run this "+
				"there: journalctl -u consul -n 20",
				t.in.Env.Terminal().SomeOf(slices.Sorted(slices.Values(timedOut))))
		}
		if len(pending) != lastCount && len(pending) > 0 {
			t.say("%s", pending.text(t.in.Env.Terminal()))
		}
		lastCount = len(pending)
		if servers, err = t.servers(); err != nil {
			continue
		}
		if len(pending) == 0 {
			t.say("All live clients run Lictor.")
			return servers, nil
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor }) {
			return servers, nil // the operator has begun with the servers
		}
	}
}

// tellClientsLeft names the clients that are not replaced yet. They work as they are, so the command does not wait for them.
func (t *takeover) tellClientsLeft() {
	liveClients, _ := t.clients() // after an error the list is empty, and the hint is left out
	pending := pendingClients{}
	isReplaced := func(c takeoverClient) bool { return c.lictor != t.rollback } // in a rollback, a replaced client runs Consul
	pending.update(liveClients, isReplaced, time.Now())
	if len(pending) == 0 {
		return
	}
	when := "whenever you like"
	if t.usesAutoConfig {
		when = "now (with auto_config, each needs a valid intro token)"
	}
	t.say("Replace the clients %s, in any order, several at a time. %s", when, pending.text(t.in.Env.Terminal()))
	t.tellHowToReplace("each of them")
}
