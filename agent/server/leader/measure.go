package leader

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Measure sets the gauges about this server and its state. It must be called regularly, and by one
// goroutine at a time.
func (l *Leader) Measure() {
	setGauge := func(v float32, key ...string) { metrics.SetGauge(key, v) }
	isLeader := float32(0)
	if l.cfg.Raft.IsLeader() {
		isLeader = 1
	}
	setGauge(isLeader, "server", "isLeader")
	setGauge(float32(l.sessions.count()), "session_ttl", "active")
	setGauge(float32(l.cfg.Raft.AppliedIndex()), "raft", "applied_index")
	setGauge(float32(l.cfg.Raft.LastIndex()), "raft", "last_index")
	setGauge(float32(l.cfg.Raft.OldestEntryAge().Milliseconds()), "raft", "leader", "oldestLogAge")

	datacenterLabel := []metrics.Label{{Name: "datacenter", Value: l.cfg.Datacenter}}
	setCount := func(n int, key ...string) { metrics.SetGaugeWithLabels(key, float32(n), datacenterLabel) }
	servers, clients := 0, 0
	for _, m := range l.cfg.LAN.Members() {
		switch role := m.Tags["role"]; {
		case m.Status != serf.StatusAlive:
		case role == members.RoleServer:
			servers++
		case role == members.RoleClient:
			clients++
		}
	}
	setCount(servers, "members", "servers")
	setCount(clients, "members", "clients")
	lostServers, lostClients := l.measureLost()
	setCount(lostServers, "members", "servers_lost")
	setCount(lostClients, "members", "clients_lost")

	l.size.update(l.state())
	setCount(l.size.usage.Nodes, "state", "nodes")
	setCount(l.size.usage.Services, "state", "services")
	setCount(l.size.usage.ServiceInstances, "state", "service_instances")
	setCount(l.size.usage.BillableServiceInstances, "state", "billable_service_instances")
	setCount(l.size.keys, "state", "kv_entries")
}

// measureLost returns how many servers and clients are lost, and sets a gauge for each lost server: the seconds since its loss.
//
// An agent is lost if it has failed without leaving. The catalog shows that as a check serfHealth that does not pass. But
// autopilot soon removes a failed server from the catalog, so the servers in the record of lost servers (see lost.go) count, too.
func (l *Leader) measureLost() (servers, clients int) {
	s := l.state()
	lostSince := map[string]string{} // the time of the loss in RFC 3339, by the name of the server
	_, checks := s.FailingChecks(nil)
	for _, c := range checks {
		switch {
		case c.CheckID != wire.SerfHealth: // other checks say nothing about the agent
		case len(s.ServicesWithID(c.Node, wire.ConsulService)) > 0: // the node is a server
			// The state store leaves Since empty if it has not seen the check fail. Then use the time that markFailed has
			// written into Notes.
			failedAt, _ := splitFailureNotes(c.Notes)
			lostSince[c.Node] = cmp.Or(c.Since, failedAt)
		default:
			clients++
		}
	}
	lost := s.Lost()
	for _, server := range lost.Servers {
		lostSince[server.Node] = server.Since
	}
	setSecondsLost := func(name string, seconds float64) {
		labels := []metrics.Label{{Name: "server", Value: name}}
		metrics.SetGaugeWithLabels([]string{"members", "server_lost_seconds"}, float32(seconds), labels)
	}
	// The value 0 means that a server is no longer lost. So the gauge of a lost server is at least 1.
	for name := range l.lostGauges {
		if _, stillLost := lostSince[name]; !stillLost {
			setSecondsLost(name, 0)
		}
	}
	for name, text := range lostSince {
		if since, err := time.Parse(time.RFC3339, text); err == nil {
			setSecondsLost(name, max(1, time.Since(since).Seconds()))
		}
	}
	l.lostGauges = lostSince
	return len(lostSince), clients
}

// MeasureProblems sets the gauges for the result of Diagnose, at an interval, until ctx ends. It is separate from
// Measure, because Measure reads the log, and so blocks while the disk hangs.
func (l *Leader) MeasureProblems(ctx context.Context, interval time.Duration) {
	type series struct{ kind, server string }
	setGauge := func(s series, value float32) {
		labels := []metrics.Label{{Name: "kind", Value: s.kind}, {Name: "server", Value: s.server}}
		metrics.SetGaugeWithLabels([]string{"server", "problem"}, value, labels)
	}
	var previous map[series]bool // the problems of the last round
	for sleep.Tick(ctx, interval) {
		problems := l.Diagnose(ctx)
		if ctx.Err() != nil {
			return
		}
		current := map[series]bool{}
		for _, p := range problems {
			if anyCallerCanCauseIt := p.Kind == wire.ProblemOverLimit; !anyCallerCanCauseIt { // so it is no reason for an alert
				current[series{string(p.Kind), cmp.Or(p.Node, l.cfg.Node)}] = true
			}
		}
		for s := range current {
			setGauge(s, 1)
		}
		for s := range previous {
			if !current[s] { // a problem that has ended is reported as 0 once
				setGauge(s, 0)
			}
		}
		previous = current
		writesFail := float32(0)
		if problems.StopWrites() {
			writesFail = 1
		}
		metrics.SetGauge([]string{"server", "writes_fail"}, writesFail)
	}
}

// stateSize has the numbers of nodes, services and keys in the state. The catalog is counted again only after a change.
type stateSize struct {
	store        uint64 // see state.Store.ID
	catalogIndex uint64 // the index of its last change
	usage        wire.ServiceUsage
	keys         int
}

func (c *stateSize) update(s *state.Store) {
	catalog := s.CatalogIndex(nil)
	if s.ID() != c.store || catalog != c.catalogIndex {
		_, c.usage = s.Usage(nil)
	}
	c.store, c.catalogIndex, c.keys = s.ID(), catalog, s.KVSCount("")
}
