package leader

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file decides when the leader compares gossip members with the catalog and the Raft configuration. To "check" a member is
// to make that comparison, and to write what differs (see catalog.go and servers.go). The checks run in rounds: a full round
// has all members, and an event round has the members that gossip events have named.

// memberSync reconciles the catalog and the Raft configuration with the members of the LAN pool, while this server is
// the leader.
type memberSync struct {
	*Leader
	// lastSeenMembers has the members that were in gossip at their last check, by name. Only the goroutine of reconcileMembers uses
	// it.
	lastSeenMembers map[string]serf.Member

	// rowsByName returns the result of memberRowsByName for the running round. Most rounds do not need it.
	rowsByName func() map[string][]*wire.RosterRow
	// refusedClaims has the names of the live members about which refuseClaim has logged its warning.
	refusedClaims sync.Map

	changes      *changes
	failureTests *failureTests

	raftConfigMu sync.Mutex // held while a server is added to the cluster or removed

	mu sync.Mutex // guards the fields below
	// refusalReasons has, by name, the reason why a server is not added to the cluster, or not removed. It keeps the same reason
	// from being logged again and again.
	refusalReasons map[string]string
	// leftSince has, by name, when the leader first saw in gossip that a member has left. See recordLeft.
	leftSince map[string]time.Time
}

// The writes of a round may wake the blocking queries of all agents. So each round is followed by a pause that grows
// with the number of members, and the events during the pause share the next round. After a quiet time, a round begins
// at once.
const (
	pausePerMember = 50 * time.Microsecond
	maxRoundPause  = time.Second
)

// reconcileMembers updates the catalog in rounds, until ctx ends. It checks all members from time to
// time, and single members when there is an event about them.
func (l *Leader) reconcileMembers(ctx context.Context) {
	events, stop := l.cfg.Events()
	defer stop()
	m := &memberSync{
		Leader: l, changes: newChanges(), failureTests: newFailureTests(l.cfg.Contacts),
		lastSeenMembers: map[string]serf.Member{},
		refusalReasons:  map[string]string{}, leftSince: map[string]time.Time{},
	}
	var collector sync.WaitGroup
	defer collector.Wait()
	collector.Go(func() { m.changes.collect(ctx, events, m.recordPresent) })
	fullRoundTicker := time.NewTicker(l.cfg.Times.Reconcile)
	defer fullRoundTicker.Stop()
	var retry <-chan time.Time
	// The backoff doubles while checks fail, so that one server that cannot be added does not cause full rounds all the
	// time.
	backoff := sleep.Backoff{First: l.cfg.Times.Retry, Limit: l.cfg.Times.Reconcile}
	pause := backoff.First
	fullRound := func() {
		if m.checkAll(ctx) {
			pause = backoff.First
			return
		}
		if retry == nil {
			retry = time.After(pause)
		}
		pause = backoff.After(pause)
	}
	eventRound := func() {
		if !m.checkChanged(ctx) {
			// Reset the backoff: the retry for a new event must not wait because another check fails all the time.
			pause = backoff.First
			retry = time.After(pause)
		}
	}
	fullRound()
	for sleep.For(ctx, min(time.Duration(len(m.lastSeenMembers))*pausePerMember, maxRoundPause)) {
		select {
		case <-ctx.Done():
		case <-fullRoundTicker.C:
			fullRound()
		case <-retry:
			retry = nil
			fullRound()
		case <-m.failureTests.ready:
			eventRound()
		case <-m.changes.ready:
			eventRound()
		}
	}
}

// checkAll checks all members, and the nodes of the catalog that are no longer members.
// It returns false if a check must be repeated.
func (m *memberSync) checkAll(ctx context.Context) bool {
	defer metrics.MeasureSince([]string{"leader", "reconcile"}, time.Now())
	ok := m.removeServersTurnedClients(ctx) // first, while the catalog still has the old node IDs of these servers
	list := m.cfg.LAN.Members()
	for _, member := range list {
		m.lastSeenMembers[member.Name] = member
	}
	ok = m.checkEach(ctx, list) && ok
	return m.checkMissing(ctx) && ok
}

// checkChanged checks the members that events have named, and the failed members that the leader has pinged and that have not
// refuted their failure (see failuretests.go). It uses their current status in the pool, because events can arrive late and in
// the wrong order. It returns false if a check must be repeated.
func (m *memberSync) checkChanged(ctx context.Context) bool {
	failed := m.failureTests.collect()
	defer m.failureTests.forgetConfirmed(failed)
	changed, eventsLost := m.changes.take()
	if len(changed)+len(failed) == 0 && !eventsLost {
		return true
	}
	due := make(map[string]dueMember, len(changed))
	for name, member := range changed {
		due[name] = dueMember{lastSeen: member, mayHaveFailed: member.Status == serf.StatusFailed}
	}
	// Some members must be checked although no event names them: those whose failure is confirmed and, if events were lost, all
	// members.
	withoutEvent := failed
	if eventsLost {
		withoutEvent = slices.Concat(failed, slices.Collect(maps.Values(m.lastSeenMembers)), m.cfg.LAN.Members())
	}
	for _, member := range withoutEvent {
		if _, isDue := due[member.Name]; !isDue {
			due[member.Name] = dueMember{lastSeen: member, mayHaveFailed: true}
		}
	}
	ok := m.removeServersTurnedClients(ctx)
	return m.checkEach(ctx, m.refreshMembers(due)) && ok
}

// dueMember is a member that an event round must check. Its fields are used only if gossip has removed the member since.
type dueMember struct {
	lastSeen      serf.Member
	mayHaveFailed bool // the last event reported a failure, or there is no event
}

// refreshMembers returns the due members as the pool has them now, and updates lastSeenMembers. A member that gossip has
// removed is returned with the status left, so that its node is deregistered.
func (m *memberSync) refreshMembers(due map[string]dueMember) []serf.Member {
	list := make([]serf.Member, 0, len(due))
	for name, member := range due {
		named := m.cfg.LAN.MembersNamed(name) // ignores upper and lower case
		if i := slices.IndexFunc(named, func(current serf.Member) bool { return current.Name == name }); i >= 0 {
			m.lastSeenMembers[name] = named[i]
			list = append(list, named[i])
			continue
		}
		delete(m.lastSeenMembers, name)
		if member.mayHaveFailed && m.checkOwnGossip() != nil {
			continue // the member may be healthy, and this server cut off. checkMissing handles the node later
		}
		member.lastSeen.Status = serf.StatusLeft
		list = append(list, member.lastSeen)
	}
	return list
}

// checksAtOnce is how many clients, and how many servers, are checked at the same time. Raft stores and sends the
// entries of concurrent checks in batches. A user's write waits behind two such batches at most.
const checksAtOnce = 128

// checkEach checks members concurrently, and returns false if a check must be repeated. The check of a server may have to call
// that server, which can take until a timeout. So the checks of clients do not wait for those of servers. Otherwise, anybody
// with the gossip key could delay them by announcing many fake servers that never answer.
func (m *memberSync) checkEach(ctx context.Context, list []serf.Member) bool {
	m.rowsByName = sync.OnceValue(func() map[string][]*wire.RosterRow { return memberRowsByName(m.state()) })
	var servers, clients []serf.Member
	// Clients with the same name or ID as an earlier member. They are checked one by one, so that each check sees what the
	// previous one has written.
	var duplicates []serf.Member
	names, ids := map[string]bool{}, map[string]bool{}
	for _, member := range list {
		name, id := wire.Fold(member.Name), wire.Fold(member.Tags["id"])
		delete(m.missingSince, name)
		switch {
		case member.Status != serf.StatusAlive && len(members.Live(m.cfg.LAN.MembersNamed(name))) > 0:
			// Gossip distinguishes upper and lower case, and the catalog does not. After "WEB" was renamed to "web", both
			// members belong to one node, and only the member that is alive is checked.
			continue
		case member.Tags["role"] == members.RoleServer:
			servers = append(servers, member)
		case names[name], ids[id]:
			duplicates = append(duplicates, member)
		default:
			clients = append(clients, member)
		}
		names[name] = true
		if id != "" { // members without an ID are no duplicates of each other
			ids[id] = true
		}
	}
	check := func(member serf.Member) bool { return m.checkOne(ctx, members.Parse(member)) }
	serversOK := make(chan bool)
	go func() { serversOK <- checkConcurrently(servers, checksAtOnce, check) }()
	ok := checkConcurrently(clients, checksAtOnce, check)
	ok = checkConcurrently(duplicates, 1, check) && ok
	return <-serversOK && ok
}

// checkConcurrently calls check for each element of a list, in at most limit goroutines. It reports whether all calls returned true.
func checkConcurrently[T any](list []T, limit int, check func(T) bool) bool {
	var workers sync.WaitGroup
	var taken atomic.Int64
	var failed atomic.Bool
	for range min(limit, len(list)) {
		workers.Go(func() {
			for n := taken.Add(1); n <= int64(len(list)); n = taken.Add(1) {
				if !check(list[n-1]) {
					failed.Store(true)
				}
			}
		})
	}
	workers.Wait()
	return !failed.Load()
}

// checkOne brings the catalog and the Raft configuration up to date with one member. It ignores members that are not agents of
// this datacenter, and does not register members of another cluster. It returns false if the check must be repeated.
func (m *memberSync) checkOne(ctx context.Context, member members.Member) bool {
	defer metrics.MeasureSince([]string{"leader", "reconcileMember"}, time.Now())
	if ctx.Err() != nil {
		return true
	}
	isAgent := member.Role == members.RoleServer || member.Role == members.RoleClient
	if !isAgent || member.Datacenter != m.cfg.Datacenter {
		return true
	}
	if member.Alive() && m.isForeign(member) {
		if member.Role == members.RoleServer {
			m.refuseForeign(member, errOtherCluster)
		}
		return m.deregisterForeign(ctx, member) == nil
	}
	if !member.Alive() {
		m.addErrors.Delete(member.Name)
		m.refusedClaims.Delete(member.Name)
	}
	var err error
	switch member.Status {
	case serf.StatusAlive:
		m.recordPresent(member.Member)
		err = m.addServer(ctx, member) // does nothing for a client agent
		if err != nil {
			m.addErrors.Store(member.Name, err)
		} else {
			m.addErrors.Delete(member.Name)
		}
		if isUnfitServer(err) {
			err = nil // the server's settings keep it out of the cluster, so a retry would not help
		}
		if errors.Is(err, errOtherCluster) {
			m.refuseForeign(member, err)
			return true
		}
		// Every live member gets a node, even a server that could not be added. That is harmless, because only servers in the Raft
		// configuration get the service "consul". But after an error, an existing node stays as it is: the gossip may be forged.
		if err == nil || m.catalogEntryOf(member.Name).node == nil {
			err = errors.Join(err, m.registerAlive(ctx, member))
		}
	case serf.StatusFailed:
		if m.isForeign(member) && m.catalogEntryOf(member.Name).node == nil {
			return true
		}
		if member.Role == members.RoleServer {
			// Before markFailed, so that "lictor health" never shows a failed server without counting it as lost.
			err = m.updateLost(ctx, nil)
		}
		err = errors.Join(err, m.markFailed(ctx, member))
	case serf.StatusLeaving:
		// A member that returns soon after force-leave -prune has the status leaving, until Serf gets its join message. No
		// event reports that change. So the check is repeated while the catalog lacks the node.
		return m.catalogEntryOf(member.Name).node != nil
	case serf.StatusLeft:
		err = m.removeLeft(ctx, member)
	}
	isExpected := errors.Is(err, errStillAnswers) || errors.Is(err, errAmbiguousNode) || errors.Is(err, errNotItsNode) ||
		errors.Is(err, errOwnGossipSuspect)
	if err != nil && !isExpected && ctx.Err() == nil {
		m.log.Warn("could not register a member in the catalog, will try again", "member", member.Name, "error", err)
	}
	return err == nil
}

// returnTime is how long members can take to follow a statement without a proof, and to get the gossip key: their patience, and the
// spread of a large cluster. Their services stay on offer meanwhile.
const returnTime = 2 * time.Minute

// checkMissing checks the nodes of the catalog that were members once and are missing from gossip. Either gossip
// removed them while there was no leader, or this server has just started and has not heard of them yet. A node that is
// still missing at the third retry, after about 20 seconds, is marked as failed. By then, a live client has looked for its servers twice.
// The node is deleted after Times.Forget, except that a crashed client stays as long as gossip would have kept it. checkMissing returns
// false if it must be repeated.
func (m *memberSync) checkMissing(ctx context.Context) bool {
	_, checks := m.state().ChecksInState(nil, wire.HealthAny, nil)
	var due []*wire.HealthCheck // the health checks of the nodes that must be deleted, or marked as failed
	missing, toDelete := map[string]bool{}, map[*wire.HealthCheck]bool{}
	someMayJoin, membersAreReturning := false, time.Since(m.cfg.UnprovenAt()) < returnTime
	for _, c := range checks {
		if !wire.SameName(c.CheckID, wire.SerfHealth) || wire.SameName(c.Node, m.cfg.Node) || ctx.Err() != nil {
			continue
		}
		if len(m.cfg.LAN.MembersNamed(c.Node)) > 0 {
			continue
		}
		name := wire.Fold(c.Node)
		missing[name] = true
		since, wasMissing := m.missingSince[name]
		if !wasMissing {
			since = time.Now()
			m.missingSince[name] = since
		}
		mustDelete := time.Since(since) >= m.cfg.Times.Forget && !m.mayReconnect(c)
		switch {
		case !mustDelete && sameCheck(c, wire.HealthCritical, serfFailed) && c.Notes != "": // markFailed or markMissing has marked it already
		case membersAreReturning, !mustDelete && time.Since(since) < 4*m.cfg.Times.Retry:
			someMayJoin = true
		case m.checkOwnGossip() != nil:
			m.missingSince[name] = time.Now() // this server's own gossip may be broken, so the wait starts again
		default:
			due = append(due, c)
			toDelete[c] = mustDelete
		}
	}
	maps.DeleteFunc(m.missingSince, func(node string, _ time.Time) bool { return !missing[node] })
	updated := checkConcurrently(due, checksAtOnce, func(c *wire.HealthCheck) bool {
		var err error
		switch {
		case ctx.Err() != nil:
		case toDelete[c]:
			err = m.deregister(ctx, c.Node, "it is not a member any more")
		default:
			err = m.markMissing(ctx, c)
		}
		if err == nil || ctx.Err() != nil {
			return true
		}
		m.log.Warn("could not update a node that is no longer a member", "node", c.Node, "error", err)
		return false
	})
	return updated && !someMayJoin
}

// mayReconnect reports whether c is the health check of a client that has failed, and whose reconnect timeout has not expired.
// It is false for a server, which it recognizes by the service "consul".
func (m *memberSync) mayReconnect(c *wire.HealthCheck) bool {
	failedAt, ownTimeout := splitFailureNotes(c.Notes)
	timeout, err := time.ParseDuration(ownTimeout)
	if err != nil {
		timeout = m.cfg.Times.Reconnect
	}
	since, err := time.Parse(time.RFC3339, failedAt)
	return err == nil && time.Since(since) < timeout && len(m.state().ServicesWithID(c.Node, wire.ConsulService)) == 0
}
