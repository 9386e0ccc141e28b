package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Servers are replaced one at a time, so that the cluster keeps its quorum. This file chooses the next server, waits until it
// is safe to stop, and then waits until the operator has replaced it.
//
// A server that has moved to Lictor compares its data with that of the other servers. takeoverServer.State has the result:
// same, different, still comparing, or wire.StateNotCompared. The last one is final: it means that no comparison is possible.

// maxDowntime is how long an agent may be down while it is being replaced. After that time:
//   - awaitReplacement prints a hint, and goes on waiting for the server;
//   - awaitClients stops waiting for the client;
//   - awaitSafeToStop fails, unless it only waits for a vote.
const maxDowntime = 20 * time.Second

// replaceServers guides the operator from server to server.
func (t *takeover) replaceServers(ctx context.Context, servers []takeoverServer) int {
	for {
		var err error
		servers, err = t.awaitSafeToStop(ctx, servers)
		if err != nil {
			return t.reportStop(err)
		}
		next, remaining := t.nextServer(servers)
		if next == nil {
			return t.finish(servers)
		}
		t.beginReplacement(*next, servers, remaining)
		servers, err = t.awaitReplacement(ctx, next.id, t.verdictOn(*next, servers))
		if err != nil {
			return t.reportStop(err)
		}
	}
}

// isReplaced reports whether a server runs the program that it should run at the end: Lictor or, with -back, Consul.
func (t *takeover) isReplaced(s takeoverServer) bool { return s.Lictor != t.rollback }

// nextServer returns the server to replace next, and how many servers are left to replace. The servers that the quorum needs least
// come first, and the leader last.
func (t *takeover) nextServer(servers []takeoverServer) (*takeoverServer, int) {
	remaining := slices.DeleteFunc(slices.Clone(servers), t.isReplaced)
	if len(remaining) == 0 {
		return nil, 0
	}
	rank := func(s takeoverServer) int {
		return slices.Index([]bool{!s.up, !s.Voter, !s.Leader && !s.Healthy, !s.Leader, true}, true)
	}
	next := slices.MinFunc(remaining, func(a, b takeoverServer) int { return rank(a) - rank(b) })
	return &next, len(remaining)
}

// awaitSafeToStop waits until the next server can safely be stopped. If an obstacle lasts longer than maxDowntime, it is
// returned as the error. The wait for a vote has no limit.
func (t *takeover) awaitSafeToStop(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	toldOfVote := false
	for begun := time.Now(); ; {
		switch err := t.findObstacle(servers); {
		case err == nil:
			return servers, nil
		case errors.Is(err, errAwaitsVote):
			if !toldOfVote {
				t.say("\nDo not stop any server yet: %s.", err)
			}
			toldOfVote, begun = true, time.Now()
		case time.Since(begun) > maxDowntime:
			return nil, fmt.Errorf("do not stop any server now: %w. Then run this command again", err)
		}
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		if latest, err := t.servers(); err == nil { // there may be no leader for a moment
			servers = latest
		}
	}
}

// findObstacle returns why the next server must not be stopped now, or nil.
func (t *takeover) findObstacle(servers []takeoverServer) error {
	if next, _ := t.nextServer(servers); next != nil {
		return t.obstacleToStopping(*next, servers)
	}
	return nil
}

// obstacleToStopping returns why next must not be stopped now, or nil. Besides the quorum, a takeover needs each Lictor server to have the
// same state as the others. A rollback does not wait for that, but needs logs that Consul reads.
func (t *takeover) obstacleToStopping(next takeoverServer, servers []takeoverServer) error {
	for _, s := range servers {
		switch {
		case t.rollback || !s.Lictor:
		case !s.up:
			return fmt.Errorf("%s runs Lictor and is down, so its state is unknown. %s", s.Name, repairAdvice(s))
		case s.differs():
			return stateMismatch(s, servers)
		case s.State != wire.StateSame && s.State != wire.StateNotCompared:
			return fmt.Errorf("it is not known yet whether %s (%s) has the same state as the other servers: it reports %q. "+
				"Leave it running, and check its log", s.Name, s.Address, s.State)
		}
	}
	return cmp.Or(t.checkLogs(servers), quorumObstacle(next, servers))
}

// beginReplacement says what to type on the next server. If that server is the leader, it first moves the leadership to another
// server.
func (t *takeover) beginReplacement(s takeoverServer, servers []takeoverServer, remaining int) {
	t.say("\nNext: %s (%s), %d to go.", s.Name, s.Address, remaining)
	switch {
	case !s.up:
		t.say("That server is down. %s.", removalAdvice(s))
	case s.differs(): // only a rollback names such a server
		t.say("Before you roll it back: %s.", stateMismatch(s, servers))
	case causesOutage(s, servers):
		t.say("%s.", outageWarning(s, servers))
	}
	if s.Leader {
		t.moveLeadership(s)
	}
	if len(servers) == 1 && !t.rollback {
		t.snapshotOnlyServer()
	}
	t.tellHowToReplace("that machine")
	t.say("Waiting until it is back ...")
}

// snapshotOnlyServer makes Consul take a snapshot. Lictor has no other server from which it could copy the mesh data, so it does not start
// if the log changes that data after the last snapshot.
func (t *takeover) snapshotOnlyServer() {
	if archive, _, err := t.c.Snapshot().Save(nil); err != nil {
		t.say("First save a snapshot (consul snapshot save before.snap). This command could not save one: %s.", t.explain(err))
	} else {
		archive.Close() // the server keeps its own copy
	}
	t.say("Do not change any config entries or intentions until that server is back.")
}

// maxTransfers is the maximum number of leadership transfers in moveLeadership. During a takeover, a Lictor server that
// becomes the leader hands the leadership back to a Consul server. It does so three times before it stays the leader.
const maxTransfers = 5

// moveLeadership transfers the leadership away from s before s is stopped. A transfer takes a moment, while an election takes seconds.
func (t *takeover) moveLeadership(s takeoverServer) {
	for range maxTransfers {
		leader, err := t.c.Status().Leader()
		if err != nil || leader != s.Address {
			return
		}
		if _, err := t.c.Operator().RaftLeaderTransfer("", nil); err != nil {
			return // old releases of Consul cannot transfer the leadership
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// awaitReplacement waits until a server is replaced, is healthy, and has the same state as the others. The operator may stop the server
// much later than it was named, so until then awaitReplacement also says when the verdict that the operator was told changes.
func (t *takeover) awaitReplacement(ctx context.Context, id string, told verdict) ([]takeoverServer, error) {
	var downtime absence
	outdated := 0 // the number of consecutive looks that have found another verdict
	for {
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		servers, err := t.servers()
		i := slices.IndexFunc(servers, func(s takeoverServer) bool { return s.id == id })
		isUp := i >= 0 && servers[i].up
		if overdue := downtime.observe(isUp, time.Now()); overdue {
			t.tellStillDown()
		}
		if err != nil {
			continue // there may be no leader for a moment
		}
		if i < 0 {
			return nil, errors.New("the server was removed from the cluster: unless you want that, start it again. Then run this command again")
		}
		s := servers[i]
		if !t.isReplaced(s) {
			// If s is not healthy, the operator has probably stopped it.
			if current := t.verdictOn(s, servers); !s.Healthy || current.kind == told.kind {
				outdated = 0
			} else if outdated++; outdated == looksBeforeNewVerdict {
				t.say("%s", current.text)
				told, outdated = current, 0
			}
			continue
		}
		if s.differs() && !t.rollback {
			return nil, stateMismatch(s, servers)
		}
		// There is no comparison to wait for in a rollback, or if the cluster has a single server.
		comparisonIsOver := t.rollback || s.State == wire.StateSame || s.State == wire.StateNotCompared || len(servers) == 1
		if s.Healthy && comparisonIsOver {
			t.tellBack(s)
			return servers, nil
		}
	}
}

func (t *takeover) tellBack(s takeoverServer) {
	votes := "votes"
	if !s.Voter { // awaitSafeToStop waits for its vote, if the quorum needs it
		votes = "is waiting to become a voter"
	}
	switch {
	case t.rollback:
		t.say("%s is back, and %s.", s.Name, votes)
	case s.State == wire.StateNotCompared:
		t.say("%s is back, and %s. Its state could not be compared with the other servers: its log says why.", s.Name, votes)
	default:
		t.say("%s is back: it %s, and has the same state as the others.", s.Name, votes)
	}
}

// verdict says whether a server that was named may be stopped.
type verdict struct {
	kind verdictKind
	text string
}

type verdictKind int

const (
	safeToStop verdictKind = iota
	stopCausesOutage
	doNotStop
)

// looksBeforeNewVerdict keeps the command quiet about the moment after an election, in which Autopilot calls no server healthy.
const looksBeforeNewVerdict = 3

func (t *takeover) verdictOn(s takeoverServer, servers []takeoverServer) verdict {
	if err := t.obstacleToStopping(s, servers); err != nil {
		return verdict{doNotStop, fmt.Sprintf("Do not stop %s now: %s.", s.Name, err)}
	}
	if causesOutage(s, servers) {
		return verdict{stopCausesOutage, fmt.Sprintf("Be careful with %s. %s.", s.Name, outageWarning(s, servers))}
	}
	return verdict{safeToStop, fmt.Sprintf("You can replace %s now.", s.Name)}
}

// absence tracks how long a server has been down.
type absence struct {
	since time.Time // zero while the server is up
	told  bool      // observe has returned true for this absence
}

// observe records whether the server is up. It returns true once for each absence: when the server has been down for
// maxDowntime.
func (a *absence) observe(up bool, now time.Time) bool {
	switch {
	case up:
		*a = absence{}
	case a.since.IsZero():
		a.since = now
	case !a.told && now.Sub(a.since) >= maxDowntime:
		a.told = true
		return true
	}
	return false
}
