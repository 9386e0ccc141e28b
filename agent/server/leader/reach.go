package leader

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file protects the catalog from a leader whose own gossip is broken.
//
// A server whose gossip port is blocked sees all other members fail. So before the leader marks a member as failed, it
// tests its reach: it pings the other voters over gossip. If too few of them answer although Raft works, the leader
// writes nothing, and transfers the leadership to a server with a better reach. Each transfer improves the reach, so
// the transfers cannot go on for ever.
//
// The only server of a cluster is a quorum by itself. It cannot tell a blocked port from the failure of all clients, and marks
// them as failed.
//
// The levels of reach are, from lowest to highest: ReachesNobody, ReachesSome (some member answers), and ReachesQuorum (a
// quorum of the voters answers). The reach is "too low" if it is below ReachesQuorum while Raft works. Gossip is "blocked"
// once the reach has been too low for blockedAfter.

// Contacts pings single members over gossip, and reconnects with them. *gossip.Pool implements it.
type Contacts interface {
	Answers(m serf.Member) bool
	Reconnect(ctx context.Context, m serf.Member) error
	Withdrawn() bool // this agent is outside the pool on purpose: it is leaving, or has left
	LocalMember() serf.Member
}

// Intervals and limits of watchGossip and testReach.
const (
	gossipRound    = time.Second            // between two rounds of watchGossip, and two pings of a missing server
	reachCacheTime = 500 * time.Millisecond // how long the result of a reach test is reused
	contactLost    = 2 * time.Second        // a server without a Raft message for this long is out of contact
	// blockedAfter is how long pings must fail before gossip counts as blocked. Ordinary packet loss stays below it.
	blockedAfter = 3 * time.Second
	// partialAfter is the time after which a leader that reaches only some members trusts gossip again, if no better
	// server has taken over.
	partialAfter = 10 * time.Second
	// recoveryTime is how long a leader that reaches a quorum again, after its gossip was blocked, still marks no member as
	// failed. The members need that time to find each other again.
	recoveryTime  = 30 * time.Second
	handOverRetry = 10 * time.Second // between two attempts to transfer the leadership
)

// sampledMembers is how many other members are pinged if too few voters answer.
const sampledMembers = 3

// errOwnGossipSuspect means that a member is not marked as failed yet, because the gossip of this server may be at fault.
var errOwnGossipSuspect = errors.New("the gossip of this server does not reach the other servers")

// reach is the result of one reach test.
type reach struct {
	level  wire.GossipReach
	silent []string // the names of the voters that have not answered; nil if a quorum has answered
	// missesLeader means that the leader has not answered, and that gossip does not have it as alive.
	missesLeader bool

	at        time.Time // when this test ended
	changedAt time.Time // when level last changed
	lowSince  time.Time // since when the reach has been too low; zero if it is not
	blockedAt time.Time // when a test last found gossip blocked
}

// wasLowFor reports whether the reach had been too low for at least d, at the time of the test.
func (r reach) wasLowFor(d time.Duration) bool {
	return !r.lowSince.IsZero() && r.at.Sub(r.lowSince) >= d
}

// reachTests has the last test of this server's reach.
type reachTests struct {
	running chan struct{} // a lock: it is full during a test
	last    atomic.Pointer[reach]
}

func (t *reachTests) result() reach {
	if r := t.last.Load(); r != nil {
		return *r
	}
	return reach{}
}

// watchGossip runs on every server until ctx ends. It reconnects with missing servers, tests the reach, and makes a
// leader with blocked gossip transfer the leadership. It sends nothing while all servers are alive in gossip and there
// is a leader.
func (l *Leader) watchGossip(ctx context.Context) {
	if l.cfg.Contacts == nil {
		return
	}
	rejoin := &reconnector{Leader: l}
	defer rejoin.attempts.Wait()
	var lastHandOver time.Time // when this server last tried to hand over
	for sleep.Tick(ctx, gossipRound) {
		if l.cfg.Contacts.Withdrawn() {
			continue
		}
		lacksServers := rejoin.reconnectMissing(ctx)
		// Read the followers' reach before testing our own. In the other order, a blocked gossip port could open
		// between the two steps, and a follower would only seem to have the better reach.
		successor, successorReach := l.bestReach()
		last := l.reach.result()
		lastTestFailed := last.missesLeader || !last.lowSince.IsZero()
		// Test the reach only if something suggests that gossip is broken.
		if !lacksServers && !lastTestFailed && successor == "" {
			continue
		}
		ownReach := l.testReach()
		if successorReach > ownReach.level && ownReach.wasLowFor(blockedAfter) && time.Since(lastHandOver) >= handOverRetry {
			lastHandOver = time.Now()
			l.log.Warn("this leader's gossip does not reach the other servers: transferring leadership", "silent", ownReach.silent, "to", successor)
			if err := l.cfg.Raft.TransferLeadership(ctx, successor); err != nil && ctx.Err() == nil {
				l.log.Warn("could not transfer leadership", "error", err)
			}
		}
	}
}

// bestReach returns the voter with the best reach, among the voters that report that their gossip does not reach this
// leader. All other voters report the reach 0 (see reachWithoutLeader). id is "" if there is no such voter.
func (l *Leader) bestReach() (id string, level wire.GossipReach) {
	for _, f := range l.cfg.Raft.Followers() {
		poll := l.lastPolls()[raftID(f.ID)]
		if f.Voter && poll.answeredLast() && poll.stats.Reach > level {
			id, level = f.ID, poll.stats.Reach
		}
	}
	return id, level
}

// checkOwnGossip returns errOwnGossipSuspect if this server's own gossip may be broken, so that a member that it sees as
// failed may be healthy.
func (l *Leader) checkOwnGossip() error {
	if l.cfg.Contacts == nil {
		return nil
	}
	switch r := l.testReach(); {
	case r.level == wire.ReachesQuorum && time.Since(r.blockedAt) >= recoveryTime:
		return nil // gossip works, and has not been blocked lately
	case r.level == wire.ReachesSome && r.at.Sub(r.changedAt) >= partialAfter:
		return nil // gossip works in part, and no server with a better reach has taken over
	}
	return errOwnGossipSuspect
}

// testReach tests how far the gossip of this server reaches. It returns the last result if that is recent.
func (l *Leader) testReach() reach {
	l.reach.running <- struct{}{}
	defer func() { <-l.reach.running }()
	last := l.reach.result()
	if time.Since(last.at) < reachCacheTime {
		return last
	}
	r := l.pingVoters()
	if r.level != wire.ReachesQuorum && l.someMemberAnswers() {
		r.level = wire.ReachesSome
	}
	r.at = time.Now()
	r.changedAt, r.blockedAt = last.changedAt, last.blockedAt
	if r.level != last.level {
		r.changedAt = r.at
	}
	if r.level != wire.ReachesQuorum && l.raftWorks() {
		r.lowSince = last.lowSince
		if r.lowSince.IsZero() {
			r.lowSince = r.at
		}
	}
	if r.wasLowFor(blockedAfter) {
		if !last.wasLowFor(blockedAfter) {
			l.log.Warn("Raft works, but other servers do not answer on their gossip port: check the firewalls", "servers", r.silent)
		}
		r.blockedAt = r.at
	}
	l.reach.last.Store(&r)
	return r
}

// pingVoters pings the other voters. It does not wait for answers that would not change the result.
func (l *Leader) pingVoters() reach {
	type answer struct {
		voter  raft.Server
		member members.Member
		ok     bool
	}
	view := l.view()
	voters := slices.DeleteFunc(slices.Clone(view.peers), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	answers := make(chan answer, len(voters))
	for _, s := range voters {
		m := view.member(string(s.ID))
		go func() {
			switch {
			case string(s.ID) == l.cfg.NodeID:
				answers <- answer{s, m, true}
			case m.Status == serf.StatusNone, m.Status == serf.StatusLeft:
				answers <- answer{s, m, false}
			default:
				answers <- answer{s, m, l.cfg.Contacts.Answers(m.Member)}
			}
		}()
	}
	_, leaderID := l.cfg.Raft.Leader()
	// If gossip does not have the leader as alive, the leader's answer is needed for missesLeader, even after a quorum has
	// answered.
	awaitsLeader := leaderID != "" && !view.member(leaderID).Alive()
	r, neededForQuorum := reach{level: wire.ReachesNobody}, quorum(len(voters))
	for range voters {
		a := <-answers
		if a.ok {
			neededForQuorum--
		} else {
			r.silent = append(r.silent, view.nameOf(a.voter))
		}
		if awaitsLeader && string(a.voter.ID) == leaderID {
			awaitsLeader = false
			r.missesLeader = !a.ok
		}
		if neededForQuorum <= 0 && !awaitsLeader {
			break
		}
	}
	slices.Sort(r.silent)
	if neededForQuorum <= 0 {
		r.level, r.silent = wire.ReachesQuorum, nil
	}
	return r
}

// someMemberAnswers pings a few random members that are alive, and reports whether any of them answers.
func (l *Leader) someMemberAnswers() bool {
	list := slices.DeleteFunc(members.Live(l.cfg.LAN.Members()), func(m serf.Member) bool { return m.Name == l.cfg.Node })
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	list = list[:min(len(list), sampledMembers)]
	answers := make(chan bool, len(list))
	for _, m := range list {
		go func() { answers <- l.cfg.Contacts.Answers(m) }()
	}
	for range list {
		if <-answers {
			return true
		}
	}
	return false
}

// raftWorks reports whether this server hears from a leader, or leads and hears from a majority.
func (l *Leader) raftWorks() bool {
	if !l.cfg.Raft.IsLeader() {
		return l.cfg.Raft.LastContact() < contactLost
	}
	voters, heard := 1, 1
	for _, f := range l.cfg.Raft.Followers() {
		if f.Voter {
			voters++
		}
		if f.Voter && f.Silent < contactLost {
			heard++
		}
	}
	return heard >= quorum(voters)
}

// reachWithoutLeader returns the reach of this server if its gossip does not reach the leader, and 0 otherwise. A follower
// reports this value to the leader, which uses it to choose a successor: see bestReach.
func (l *Leader) reachWithoutLeader() wire.GossipReach {
	if r := l.reach.result(); r.missesLeader {
		return r.level
	}
	return 0
}
