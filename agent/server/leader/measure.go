package leader

import (
	"cmp"
	"math"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Measure sets the gauges about this server and its state. It must be called regularly, and by one
// goroutine at a time.
func (l *Leader) Measure() {
	setGauge := func(v float32, key ...string) { metrics.SetGauge(key, v) }
	leads := float32(0)
	if l.cfg.Raft.IsLeader() {
		leads = 1
	}
	setGauge(leads, "server", "isLeader")
	setGauge(float32(l.sessions.count()), "session_ttl", "active")
	setGauge(float32(l.cfg.Raft.AppliedIndex()), "raft", "applied_index")
	setGauge(float32(l.cfg.Raft.LastIndex()), "raft", "last_index")
	setGauge(float32(l.cfg.Raft.OldestEntryAge().Milliseconds()), "raft", "leader", "oldestLogAge")

	here := []metrics.Label{{Name: "datacenter", Value: l.cfg.Datacenter}}
	setCount := func(n int, key ...string) { metrics.SetGaugeWithLabels(key, float32(n), here) }
	servers, clients := 0, 0
	for _, m := range l.cfg.LAN.Members() {
		switch role := members.ParseTags(m.Tags).Role; {
		case m.Status != serf.StatusAlive:
		case role == members.RoleServer:
			servers++
		case role == members.RoleClient:
			clients++
		}
	}
	setCount(servers, "members", "servers")
	setCount(clients, "members", "clients")
	servers, clients = l.measureLost()
	setCount(servers, "members", "servers_lost")
	setCount(clients, "members", "clients_lost")

	l.size.update(l.state())
	setCount(l.size.usage.Nodes, "state", "nodes")
	setCount(l.size.usage.Services, "state", "services")
	setCount(l.size.usage.ServiceInstances, "state", "service_instances")
	setCount(l.size.usage.BillableServiceInstances, "state", "billable_service_instances")
	setCount(l.size.keys, "state", "kv_entries")
}

// measureLost sets the gauge of each lost server, and returns how many servers and clients are gone without having left.
func (l *Leader) measureLost() (servers, clients int) {
	s, gone := l.state(), map[string]string{} // since when, by name
	_, checks := s.FailingChecks(nil)
	for _, c := range checks {
		switch {
		case c.CheckID != wire.SerfHealth:
		case len(s.ServicesWithID(c.Node, wire.ConsulService)) > 0:
			gone[c.Node] = cmp.Or(c.Since, strings.TrimPrefix(c.Notes, failedSince))
		default:
			clients++
		}
	}
	lost := s.Lost()
	for _, server := range lost.Servers {
		gone[server.Node] = server.Since
	}
	set := func(name string, seconds float64) {
		metrics.SetGaugeWithLabels([]string{"members", "server_lost_seconds"}, float32(seconds), []metrics.Label{{Name: "server", Value: name}})
	}
	for name := range l.gone {
		if _, still := gone[name]; !still {
			set(name, 0)
		}
	}
	for name, text := range gone {
		if since, err := time.Parse(time.RFC3339, text); err == nil {
			set(name, max(1, time.Since(since).Seconds()))
		}
	}
	l.gone = gone
	return len(gone), clients
}

// stateSize is how much is in the state. It is counted again only after a change.
type stateSize struct {
	of                *state.Store
	catalogAt, keysAt uint64 // indexes of the last changes
	usage             wire.ServiceUsage
	keys              int
}

func (c *stateSize) update(s *state.Store) {
	catalog, keys := s.LastChanges()
	if s != c.of || catalog != c.catalogAt {
		_, c.usage = s.Usage()
	}
	if s != c.of || keys != c.keysAt {
		c.keys = s.KVSCount("", math.MaxInt)
	}
	c.of, c.catalogAt, c.keysAt = s, catalog, keys
}
