package takeover

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/trust"
	"lictor/agent/trust/authority"
	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// When all servers run Lictor, a rollback to Consul is still possible until the operator ends the takeover. This file ends the
// takeover, and finds out whether it has ended already. The "cleanup" is Autopilot's removal of dead servers, which the command
// turns off while it replaces servers.

// finish ends the takeover or the rollback. It returns the exit status.
func (t *takeover) finish(servers []takeoverServer) int {
	if t.rollback {
		if err := t.restoreCleanup(); err != nil {
			return t.in.Fail("All servers run Consul again, but autopilot's cleanup could not be turned on: %s", err)
		}
		t.say("\nAll servers run Consul again.")
		t.tellClientsLeft()
		return 0
	}
	if i := slices.IndexFunc(servers, takeoverServer.differs); i >= 0 {
		return t.reportStop(stateMismatch(servers[i], servers))
	}
	t.say("\nAll servers run Lictor. You can roll back until you finish the takeover: %s takeover -back", cli.Program)
	t.tellClientsLeft()
	if t.agentRunsConsul() {
		t.in.Fail("The agent that this command connects to runs Consul, which cannot finish the takeover. Connect to a server "+
			"instead:\n"+
			"  %s",
			t.commandAtServer(servers))
		if t.yes { // -yes asks to end the takeover, which was not possible
			return 2
		}
		return 0
	}
	t.tellOwnCA()
	if !t.yes {
		t.remindOfCleanup() // before the question, at which the operator may kill the command
		confirmed := t.in.Confirm("Finish the takeover and stay with Lictor? This enables secure, evict, join tokens and areas, but you " +
			"can return to Consul only by restoring a snapshot.")
		if !confirmed {
			t.say("Take as long as you like: you can still roll back. To finish the takeover, run the same command again.")
			return 0
		}
	}
	if _, err := t.c.Raw().Write("/v1/operator/takeover/finish", nil, nil, nil); err != nil {
		return t.in.Fail("Error finishing the takeover: %s", t.in.Reason(err))
	}
	if err := t.restoreCleanup(); err != nil {
		return t.in.Fail("The takeover is finished, but autopilot's cleanup could not be turned on: %s", err)
	}
	t.say("The takeover is finished. If the traffic between agents is not encrypted yet, run: %s secure", cli.Program)
	t.tellLastStep()
	return 0
}

// tellOwnCA says what the end of the takeover means for the certificates of a secondary datacenter.
func (t *takeover) tellOwnCA() {
	var cas wire.IndexedCARoots
	_, _ = t.c.Raw().Query("/v1/connect/ca/roots", &cas, nil) // fails in a cluster without a CA
	if slices.ContainsFunc(cas.Roots, func(r *wire.CARoot) bool { return r.Active && authority.IsSecondary(r) }) {
		t.say("When the takeover finishes, this datacenter gets its own CA, unless its servers have the primary datacenter's root in " +
			"connect.ca_config. Services that use mutual TLS between datacenters then need both roots: /v1/connect/ca/roots?dc=NAME.")
		t.say("%s", cli.NewCAAdvice()) // an intermediate CA cannot cross-sign another CA
	}
}

// agentRunsConsul reports whether the agent that answers runs Consul. It asks for a route that only Lictor has.
func (t *takeover) agentRunsConsul() bool {
	_, err := t.c.Raw().Query(cli.SecurePath, new(trust.SecureStatus), &api.QueryOptions{LocalOnly: true})
	return cli.StatusCode(err) == http.StatusNotFound
}

// commandAtServer returns the command line that runs the takeover against a server. Gossip does not announce the HTTP API, so
// commandAtServer assumes the scheme and the port of the agent that answers.
func (t *takeover) commandAtServer(servers []takeoverServer) string {
	s := servers[max(0, slices.IndexFunc(servers, func(s takeoverServer) bool { return s.Healthy }))]
	scheme, port := "http", "8500"
	if _, p, err := net.SplitHostPort(t.c.Config.Address); err == nil {
		scheme, port = t.c.Config.Scheme, p
	}
	host, _, _ := net.SplitHostPort(s.Address)
	return fmt.Sprintf("%s takeover -http-addr=%s\nIf the API of %s listens only on loopback, run %[1]s takeover on that machine.",
		cli.Program, shell.Word(scheme+"://"+net.JoinHostPort(host, port)), s.Name)
}

// hasEnded reports whether the takeover has ended, so that a rollback is not possible. The first of these rules that applies decides:
//  1. If a server runs Consul, the takeover has not ended.
//  2. If the leader answers canRollBack, that answer counts. The request fails if the command talks to an agent of Consul.
//  3. If a server has a State, the takeover has not ended. State is a gossip tag that a Lictor server announces from shortly after
//     its start until shortly after the end of the takeover.
//  4. If none of these rules applies for five seconds, the takeover has ended. The wait is for servers that have just started.
func (t *takeover) hasEnded(ctx context.Context, servers []takeoverServer) bool {
	for range 10 {
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return !s.Lictor }) {
			return false
		}
		if canRollBack, err := t.canRollBack(); err == nil {
			return !canRollBack
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.State != "" }) {
			return false
		}
		if !sleep.For(ctx, 500*time.Millisecond) {
			return false
		}
		if latest, err := t.servers(); err == nil {
			servers = latest
		}
	}
	return true
}

// canRollBack asks a leader that runs Lictor whether a rollback to Consul is possible. While it is possible, the leader
// reports that it would refuse "lictor secure" with wire.ErrMayRollBack.
func (t *takeover) canRollBack() (bool, error) {
	var status trust.SecureStatus
	_, err := t.c.Raw().Query(cli.SecurePath, &status, &api.QueryOptions{LocalOnly: true})
	return slices.ContainsFunc(status.Datacenters,
		func(dc wire.SecureSummary) bool { return wire.Error(dc.Refused).Is(wire.ErrMayRollBack) }), err
}

// leaderRefusesRollback reports whether the leader says that a rollback is not possible. Unlike hasEnded, it asks even if
// a server runs Consul, because somebody may have started that server after the end of the takeover.
func (t *takeover) leaderRefusesRollback(servers []takeoverServer) bool {
	if !slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Leader && s.Lictor }) {
		return false
	}
	canRollBack, err := t.canRollBack()
	return err == nil && !canRollBack
}
