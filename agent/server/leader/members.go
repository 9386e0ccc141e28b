package leader

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
)

// memberSync keeps the catalog in line with the members of the LAN pool, while this
// server is the leader.
type memberSync struct {
	*Leader
	// unknown has the nodes of the catalog that were members once and are now missing from
	// gossip, by name in lower case, and since when. Only the goroutine of reconcileMembers uses it.
	unknown map[string]time.Time

	changing sync.Mutex // held while a server is added to the cluster or removed

	mu sync.Mutex // guards the fields below
	// refused has, by name, why a server is not added to the cluster or not removed. It
	// keeps the same reason from being logged again and again.
	refused map[string]string
	// gone has, by name, since when gossip has said that a server has left. It is for
	// servers that cannot answer whether they leave.
	gone map[string]time.Time
}

// reconcileMembers updates the catalog until ctx ends. It checks all members from time to
// time, and single members when there is an event about them.
func (l *Leader) reconcileMembers(ctx context.Context) {
	events, stop := l.cfg.Events()
	defer stop()
	m := &memberSync{Leader: l, unknown: map[string]time.Time{}, refused: map[string]string{}, gone: map[string]time.Time{}}
	full := time.NewTicker(l.cfg.Times.Reconcile)
	defer full.Stop()
	var retry <-chan time.Time
	pause := l.cfg.Times.Retry // doubles while checks fail: one server that cannot be added must not cost more than all others
	all := func() {
		if m.checkAll(ctx) {
			pause = l.cfg.Times.Retry
			return
		}
		if retry == nil {
			retry = time.After(pause)
		}
		pause = min(2*pause, l.cfg.Times.Reconcile)
	}
	all()
	for {
		select {
		case <-ctx.Done():
			return
		case <-full.C:
			all()
		case <-retry:
			retry = nil
			all()
		case ev, ok := <-events:
			if !ok {
				events = nil // the pool has stopped
				continue
			}
			if e, is := ev.(serf.MemberEvent); is {
				if e.Type == serf.EventMemberJoin {
					m.notePresent(e.Members)
				}
				if !m.checkChanged(ctx, e.Members) { // this is news, so it does not wait for what fails all the time
					pause = l.cfg.Times.Retry
					retry = time.After(pause)
				}
			}
		}
	}
}

// checkAll checks all members, and the nodes of the catalog that are no longer members.
// It returns false if a check must be repeated.
func (m *memberSync) checkAll(ctx context.Context) bool {
	defer metrics.MeasureSince([]string{"leader", "reconcile"}, time.Now())
	list := m.cfg.LAN.Members()
	known := map[string]bool{}
	for _, member := range list {
		known[wire.Fold(member.Name)] = true
	}
	ok := m.removeClients(ctx, list) // before the catalog forgets who they were
	ok = m.checkEach(ctx, list, aliveNames(list)) && ok
	return m.checkMissing(ctx, known) && ok
}

// checkChanged checks the members of an event. It uses their current status in the pool,
// because events can arrive late and in the wrong order.
func (m *memberSync) checkChanged(ctx context.Context, changed []serf.Member) bool {
	now, list := map[string]serf.Member{}, m.cfg.LAN.Members()
	for _, member := range list {
		now[member.Name] = member
	}
	changed = slices.Clone(changed)
	for i, member := range changed {
		current, is := now[member.Name]
		if !is {
			current = member
			current.Status = serf.StatusLeft // gossip has removed the member
		}
		changed[i] = current
	}
	ok := m.removeClients(ctx, list)
	return m.checkEach(ctx, changed, aliveNames(list)) && ok
}

// aliveNames returns the names of the members that are alive, in lower case.
func aliveNames(list []serf.Member) map[string]bool {
	names := map[string]bool{}
	for _, member := range list {
		if member.Status == serf.StatusAlive {
			names[wire.Fold(member.Name)] = true
		}
	}
	return names
}

// askedAtOnce is how many servers are checked at the same time.
const askedAtOnce = 128

// checkEach checks members. It may have to call a server, which can take until a timeout.
// It therefore checks the servers at the same time. Otherwise, anybody with the gossip
// key could delay the checks with many invented servers that never answer.
//
// alive is the result of aliveNames. The catalog does not distinguish upper and lower case,
// and gossip does. After "WEB" was renamed to "web", only the member that is alive counts.
func (m *memberSync) checkEach(ctx context.Context, list []serf.Member, alive map[string]bool) bool {
	var servers sync.WaitGroup
	var failed atomic.Bool
	places := make(chan struct{}, askedAtOnce)
	for _, member := range list {
		name := wire.Fold(member.Name)
		delete(m.unknown, name)
		if member.Status != serf.StatusAlive && alive[name] {
			continue
		}
		member := members.Parse(member)
		check := func() {
			if !m.checkOne(ctx, member) {
				failed.Store(true)
			}
		}
		if member.Role != members.RoleServer {
			check()
			continue
		}
		servers.Go(func() {
			places <- struct{}{}
			defer func() { <-places }()
			check()
		})
	}
	servers.Wait()
	return !failed.Load()
}

// checkOne checks one member. It returns false if the check must be repeated.
func (m *memberSync) checkOne(ctx context.Context, member members.Member) bool {
	defer metrics.MeasureSince([]string{"leader", "reconcileMember"}, time.Now())
	if ctx.Err() != nil {
		return true
	}
	if member.Role != members.RoleServer && member.Role != members.RoleClient || member.Datacenter != m.cfg.Datacenter {
		return true
	}
	var err error
	switch member.Status {
	case serf.StatusAlive:
		// If a known server fails addServer, its entry in the catalog stays as it is. Gossip
		// alone must not change it.
		if err = m.addServer(ctx, member); err == nil || m.catalogEntryOf(member.Name).node == nil {
			err = errors.Join(err, m.registerAlive(ctx, member))
		}
	case serf.StatusFailed:
		if member.Role == members.RoleServer {
			err = m.noteLost(ctx, nil) // before markFailed, so that lictor health never shows a failed server without counting it as lost
		}
		err = errors.Join(err, m.markFailed(ctx, member))
	case serf.StatusLeft:
		err = m.removeLeft(ctx, member)
	}
	if err != nil && !errors.Is(err, errStays) && !errors.Is(err, errUnclear) && ctx.Err() == nil {
		m.log.Warn("could not bring a member into the catalog, will try again", "member", member.Name, "error", err)
	}
	return err == nil
}

// checkMissing checks the nodes of the catalog that were members once and are no longer in
// gossip. Either gossip removed them while there was no leader, or this server has just
// started and has not heard of them yet. At the second check they are marked as failed.
// They are deleted after Times.Forget, but a client that had crashed stays as long as gossip would have kept it.
func (m *memberSync) checkMissing(ctx context.Context, known map[string]bool) bool {
	_, checks := m.state().ChecksInState(nil, wire.HealthAny, nil)
	ok := true
	seen := map[string]bool{}
	for _, c := range checks {
		name := wire.Fold(c.Node)
		if !wire.SameName(c.CheckID, wire.SerfHealth) || known[name] || wire.SameName(c.Node, m.cfg.Node) || ctx.Err() != nil {
			continue
		}
		seen[name] = true
		var err error
		since, before := m.unknown[name]
		switch {
		case !before:
			m.unknown[name] = time.Now()
			continue
		case time.Since(since) >= m.cfg.Times.Forget && !m.isAwaited(c):
			err = m.deregister(ctx, c.Node, "it is not a member any more")
		case !sameCheck(c, wire.HealthCritical, serfFailed):
			err = m.markMissing(ctx, c)
		default:
			continue
		}
		if err != nil && ctx.Err() == nil {
			m.log.Warn("could not update a node that is not a member any more", "node", c.Node, "error", err)
			ok = false
		}
	}
	maps.DeleteFunc(m.unknown, func(node string, _ time.Time) bool { return !seen[node] })
	return ok
}

// isAwaited reports whether c is the check of a client that has failed, and whose reconnect timeout is not over.
func (m *memberSync) isAwaited(c *wire.HealthCheck) bool {
	at, written, _ := strings.Cut(strings.TrimPrefix(c.Notes, failedSince), failedFor)
	timeout, err := time.ParseDuration(written)
	if err != nil {
		timeout = m.cfg.Times.Reconnect
	}
	since, err := time.Parse(time.RFC3339, at)
	return err == nil && time.Since(since) < timeout && len(m.state().ServicesWithID(c.Node, wire.ConsulService)) == 0
}
