package consensus

import (
	"context"
	"slices"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file starts an election sooner than Raft's timers would. A server that has lost its leader (see leaderwatch.go)
// runs a campaign: in each round it asks the voters for pre-votes, and if a majority grants them, it makes Raft start
// an election. A voter grants a pre-vote only if it has lost the leader too. Raft runs the election itself, so nothing
// here can produce two leaders in one term.

const (
	// stagger is the delay between the first rounds of two servers. All followers lose the leader at the same moment, and
	// without the delay they would split the vote.
	stagger = 150 * time.Millisecond
	// firstPreVoteRetry is the pause before a voter that has refused is asked again. The voter may need a moment longer to
	// notice that the leader is gone. The pause doubles with each retry.
	firstPreVoteRetry = 20 * time.Millisecond
	// longestRound limits the time between two rounds of a campaign, in election timeouts.
	longestRound = 4
)

// campaign tries to make this server the leader, until it leads or hears from a leader. lostContact is the last message of the
// old leader, or nil. The campaign also ends if Node.electionTimeout becomes 0, which means that some voter does not run
// campaigns and relies on Raft's timers.
func (n *Node) campaign(lostContact *contact, electionTimeout time.Duration) {
	ctx, cancel := context.WithCancel(n.runCtx)
	defer cancel()
	n.tasks.Go(func() {
		defer cancel()
		n.awaitLeaderAfter(ctx, lostContact)
	})
	// roundLength is the timeout for the pre-votes of one round. The pause before the first round depends on this server's
	// rank. Later pauses are random, and grow slowly, so that a server that cannot win does not fill the logs of the others.
	rounds := sleep.Backoff{First: electionTimeout, Limit: longestRound * electionTimeout}
	roundLength, begun := rounds.First, time.Now()
	pause := time.Duration(n.campaignRank(lostContact)) * stagger
	for sleep.For(ctx, pause) && n.electionTimeout() > 0 {
		longestPause := min(max(electionTimeout, time.Since(begun)/10), longestRound*electionTimeout)
		pause = sleep.Jitter(longestPause, 0.5, 1)
		term := n.raft.CurrentTerm()
		mayStartElection := func() bool {
			return ctx.Err() == nil && n.raft.CurrentTerm() == term && n.canLead() && !n.isElectionPending()
		}
		if !mayStartElection() {
			continue
		}
		// Refusals are retried only in the first round, when a voter may not have noticed yet that the leader is gone.
		// The pre-vote takes time, so the conditions are checked again after it.
		isFirstRound := roundLength == electionTimeout
		if n.winsPreVote(ctx, term, roundLength, isFirstRound) && mayStartElection() && n.supports(n.self().Address) {
			n.startElectionAfter(term)
		}
		roundLength = rounds.After(roundLength) // slow disks and networks need longer for a pre-vote
	}
}

// awaitLeaderAfter waits until Raft leads on this server, a leader has sent a newer message than lostContact, or ctx ends.
func (n *Node) awaitLeaderAfter(ctx context.Context, lostContact *contact) {
	for {
		changed := n.leaderChanges.Next()
		if n.leaderContact.Load() != lostContact || n.raft.State() == raft.Leader {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// campaignRank returns how many voters begin their campaign before this server: the voters with a lower id, except the
// lost leader.
func (n *Node) campaignRank(lostContact *contact) int {
	voters, _ := n.otherVoters()
	return len(slices.DeleteFunc(voters, func(s raft.Server) bool {
		isLost := lostContact != nil && s.ID == lostContact.id
		return isLost || string(s.ID) > n.cfg.NodeID
	}))
}

// canLead reports whether this server has a vote, and could store a new term.
func (n *Node) canLead() bool {
	self, known := n.Server(n.cfg.NodeID)
	return known && self.Suffrage == raft.Voter && n.DiskFault() == nil
}

// winsPreVote asks the other voters for pre-votes, and reports whether a majority would vote for this server in term+1.
// It waits at most for timeout. If retryRefusals is true, it asks each voter again until the voter agrees.
func (n *Node) winsPreVote(ctx context.Context, term uint64, timeout time.Duration, retryRefusals bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req := &raft.RequestPreVoteRequest{RPCHeader: n.header(), Term: term + 1}
	req.LastLogIndex, req.LastLogTerm = n.lastEntry()
	askForPreVote := func(s raft.Server) bool {
		var resp raft.RequestPreVoteResponse
		err := n.outgoing.RequestPreVote(s.ID, s.Address, req, &resp)
		return err == nil && resp.Granted
	}
	voters, votesNeeded := n.otherVoters()
	return n.enoughAgree(ctx, voters, votesNeeded, func(s raft.Server) bool {
		granted := askForPreVote(s)
		backoff := sleep.Backoff{First: firstPreVoteRetry, Limit: timeout}
		for pause := backoff.First; retryRefusals && !granted && sleep.For(ctx, pause); pause = backoff.After(pause) {
			granted = askForPreVote(s)
		}
		return granted
	})
}

// enoughAgree calls ask for all servers at once, and reports whether needed calls return true before ctx ends.
func (n *Node) enoughAgree(ctx context.Context, servers []raft.Server, needed int, ask func(raft.Server) bool) bool {
	answers := make(chan bool, len(servers))
	for _, s := range servers {
		n.tasks.Go(func() { answers <- ask(s) })
	}
	for pending := len(servers); needed > 0 && pending >= needed; pending-- {
		select {
		case agrees := <-answers:
			if agrees {
				needed--
			}
		case <-ctx.Done():
			return false
		}
	}
	return needed <= 0
}

// startElectionAfter makes Raft start an election in a later term than term.
func (n *Node) startElectionAfter(term uint64) {
	// Raft starts nothing while it is a candidate: it waits for the timeout of its current election. So first make Raft a
	// follower again, which only a message with a later term can do.
	isCandidate := n.raft.State() == raft.Candidate
	if isCandidate {
		term++
	}
	n.announceElection(term + 1)
	if isCandidate && n.deliver(noLeaderHeartbeat(term)) != nil {
		return
	}
	// Raft increments this metric when its own timer starts an election, so a campaign does too.
	metrics.IncrCounter([]string{"raft", "transition", "heartbeat_timeout"}, 1)
	n.standsByCampaign.Store(true)
	_ = n.deliver(timeoutNow()) // it fails only if the disk hangs
}

// announceElection makes the voters store the term and their votes while this server stores its own. Raft may ask them only afterwards,
// which takes seconds on a slow disk. Until then, they could return to a leader that has woken up, or start an election of their own.
//
// The first request names an empty log, so a voter without a leader takes its term, and keeps the vote. The second one is the request that
// Raft will repeat. It waits until this server has stored the term, because only then no earlier leader can change its log.
func (n *Node) announceElection(term uint64) {
	n.election.begin(term)
	askVoters := func(lastIndex, lastTerm uint64) {
		req := &raft.RequestVoteRequest{RPCHeader: n.header(), Term: term, LastLogIndex: lastIndex, LastLogTerm: lastTerm}
		//lint:ignore SA1019 old releases of Consul read the sender from this field
		req.Candidate = req.Addr
		voters, _ := n.otherVoters()
		for _, s := range voters {
			n.tasks.Go(func() { _ = n.outgoing.RequestVote(s.ID, s.Address, req, &raft.RequestVoteResponse{}) })
		}
	}
	askVoters(0, 0)
	ctx, cancel := context.WithTimeout(n.runCtx, transportTimeout)
	n.tasks.Go(func() {
		defer cancel()
		_ = n.pollUntil(ctx, followerCheckEvery, func() bool { return n.raft.CurrentTerm() >= term })
		if n.raft.CurrentTerm() == term && n.raft.State() == raft.Candidate {
			askVoters(n.lastEntry())
		}
	})
}
