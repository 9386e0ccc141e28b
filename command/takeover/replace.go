package takeover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/command/cli"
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
//   - awaitSafeToStop fails.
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
		t.beginReplacement(*next, remaining)
		servers, err = t.awaitReplacement(ctx, next.id)
		if err != nil {
			return t.reportStop(err)
		}
	}
}

// isReplaced reports whether a server runs the program that it should run at the end: Lictor or, with -back, Consul.
func (t *takeover) isReplaced(s takeoverServer) bool { return s.Lictor != t.rollback }

// nextServer returns the server to replace next, and how many servers are left to replace. A server that is down comes first, and
// the leader last.
func (t *takeover) nextServer(servers []takeoverServer) (*takeoverServer, int) {
	remaining := slices.DeleteFunc(slices.Clone(servers), t.isReplaced)
	if len(remaining) == 0 {
		return nil, 0
	}
	i := slices.IndexFunc(remaining, func(s takeoverServer) bool { return !s.up })
	if i < 0 {
		i = slices.IndexFunc(remaining, func(s takeoverServer) bool { return !s.Leader })
	}
	return &remaining[max(i, 0)], len(remaining)
}

// awaitSafeToStop waits until the next server can safely be stopped. If an obstacle lasts longer than maxDowntime, it is
// returned as the error.
func (t *takeover) awaitSafeToStop(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	for begun := time.Now(); ; {
		err := t.findObstacle(servers)
		if err == nil || time.Since(begun) > maxDowntime {
			return servers, err
		}
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		if latest, err := t.servers(); err == nil { // there may be no leader for a moment
			servers = latest
		}
	}
}

// findObstacle returns why the next server must not be stopped now, or nil. If another voter is unavailable at the same time, the
// cluster can lose its quorum. A replaced server whose state differs from that of the others, or is still being compared, is
// an obstacle too.
func (t *takeover) findObstacle(servers []takeoverServer) error {
	next, _ := t.nextServer(servers)
	for _, s := range servers {
		switch {
		case next == nil || s.id == next.id || !s.Voter: // only the other voters matter
		case !s.Healthy:
			return fmt.Errorf("%s (%s) is down or not healthy. If another server stopped now, the cluster could lose its majority. "+
				"Start it, or remove it (%s operator raft remove-peer -id=%s), and run this command again",
				s.Name, s.Address, cli.Program, wire.ShellWord(s.id))
		case t.rollback || !s.Lictor || s.State == wire.StateSame || s.State == wire.StateNotCompared:
			// The server is no obstacle. Only the state of a Lictor server is checked, and not in a rollback.
		case s.differs():
			return stateMismatch(s, servers)
		default:
			return fmt.Errorf("nobody knows yet whether %s (%s) has the same state as the other servers: it says %q. "+
				"Wait until it does, see its log, and run this command again",
				s.Name, s.Address, s.State)
		}
	}
	return nil
}

// beginReplacement says what to type on the next server. If that server is the leader, it first moves the leadership to another
// server.
func (t *takeover) beginReplacement(s takeoverServer, remaining int) {
	t.say("\nNext: %s (%s), %d to go.", s.Name, s.Address, remaining)
	if s.Leader {
		t.moveLeadership(s)
	}
	t.tellHowToReplace("that machine")
	t.say("Waiting until it is back ...")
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
			return // old releases cannot transfer the leadership
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// awaitReplacement waits until a server is replaced, votes, and has the same state as the others.
func (t *takeover) awaitReplacement(ctx context.Context, id string) ([]takeoverServer, error) {
	var downtime absence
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
			return nil, fmt.Errorf("the server was removed from the cluster: start it again, and run this command again when it votes")
		}
		s := servers[i]
		if s.differs() && !t.rollback {
			return nil, stateMismatch(s, servers)
		}
		// There is no comparison to wait for in a rollback, or if the cluster has a single server.
		comparisonIsOver := t.rollback || s.State == wire.StateSame || s.State == wire.StateNotCompared || len(servers) == 1
		if t.isReplaced(s) && s.Voter && s.Healthy && comparisonIsOver {
			switch {
			case t.rollback:
				t.say("%s is back, and votes.", s.Name)
			case s.State == wire.StateNotCompared:
				t.say("%s is back, and votes. Its state could not be compared with that of the others: its log says why.", s.Name)
			default:
				t.say("%s is back: it votes, and has the same state as the others.", s.Name)
			}
			return servers, nil
		}
	}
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
