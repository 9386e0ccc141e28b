package leader

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/internal/plural"
	"lictor/rpc/wire"
)

// This file finds the problems that a server can see without using its disk or the network. Each server reports its own
// problems in Status.RaftStats, which autopilot polls every two seconds. So the leader knows the problems of all
// servers, and any other server learns them with one call to the leader.

// How long a state must last to count as a problem. A disk that stalls for two seconds stays below these limits.
const (
	stallLimit    = 3 * time.Second // writes wait, and a majority stores nothing
	silentLimit   = 3 * time.Second // a voter does not answer
	majorityLimit = leaderWait      // too many voters do not answer
	// behindLimit is for a voter that lacks committed entries. The limit tolerates a voter that lags by four writes
	// of two seconds each.
	behindLimit = 9 * time.Second
	// ownLagLimit is how long a server must see itself behind before it reports that. Every server is behind for a moment
	// after its start, or after an election.
	ownLagLimit = 2 * time.Second
)

// serverState is the state of this server at one moment, from which its problems are derived.
type serverState struct {
	name    string
	voters  int
	isVoter bool           // this server is a voter
	diskErr error          // see consensus.Node.DiskTrouble
	room    consensus.Room // which writes the free space on this server's own disk allows
	diskLow bool           // see consensus.Node.DiskRunsLow
	behind  bool           // this server has lagged behind the leader for a while; see staysBehind

	isLeader bool
	// The other fields are only set on the leader.
	ready            bool          // this leader has committed and applied its log
	stall            time.Duration // how long writes have waited without progress; see consensus.Node.WriteStall
	clusterLacksRoom bool          // the cluster refuses some or all writes, because a majority of the voters lacks disk space
	votersLowOnRoom  []string      // the voters that have too little disk space
	followers        []follower
}

// follower is what the leader knows of another server.
type follower struct {
	consensus.Follower
	name, addr string
	room       consensus.Room
	reported   wire.Problems // the problems that the follower has reported about itself
	pollErr    error         // why the last poll has failed; Follower.Err can be much older
}

// Problems returns the problems of this server. On the leader, it also returns those of the other servers and of the cluster. It
// waits neither for a disk nor for the network.
func (l *Leader) Problems() wire.Problems {
	return slices.Concat(l.currentState().problems(), l.otherClusterProblems(), l.keptOutProblems(), l.gossipProblems(), l.cfg.Problems()).Sorted()
}

func (l *Leader) currentState() serverState {
	n := l.cfg.Raft
	c := serverState{
		name: l.cfg.Node, diskErr: n.DiskTrouble(), room: n.Room(), diskLow: n.DiskRunsLow(),
		behind: l.staysBehind(), isLeader: n.IsLeader(),
	}
	for _, s := range n.Servers() {
		if s.Suffrage == raft.Voter {
			c.voters++
			c.isVoter = c.isVoter || string(s.ID) == l.cfg.NodeID
		}
	}
	if !c.isLeader {
		return c
	}
	c.ready, c.stall = n.ReadyForConsistentReads(), n.WriteStall()
	c.clusterLacksRoom, c.votersLowOnRoom = l.Room() != consensus.RoomEnough, l.rooms.votersLowOnRoom()
	view := serverView{Leader: l, members: l.gossipServers()}
	for _, f := range n.Followers() {
		s, inRaftConfig := n.Server(f.ID)
		if !inRaftConfig {
			continue
		}
		described := follower{Follower: f, name: view.nameOf(s), addr: string(s.Address)}
		poll := l.pilot.lastPoll(s.ID)
		described.pollErr = poll.err
		if !poll.silent() {
			described.room, described.reported = l.rooms.get(s.ID), poll.problems
		}
		c.followers = append(c.followers, described)
	}
	return c
}

// staysBehind reports whether this server is behind the leader, and has been so for a while. Two conditions must hold. The
// state of the server must be at least behindLimit old. And every call of staysBehind during the last ownLagLimit must have
// seen that, because the state can be very old for a moment after a start or an election.
func (l *Leader) staysBehind() bool {
	if !l.cfg.Raft.Behind() || l.cfg.Raft.Age() < behindLimit {
		l.behindSince.Store(nil)
		return false
	}
	l.behindSince.CompareAndSwap(nil, new(time.Now()))
	since := l.behindSince.Load()
	return since != nil && time.Since(*since) >= ownLagLimit
}

func quorum(voters int) int { return voters/2 + 1 }

func (c serverState) problems() wire.Problems {
	own := c.ownProblems()
	if !c.isLeader {
		return own
	}
	return slices.Concat(own, c.leaderProblems(), c.followerProblems())
}

// ownProblems returns the problem that keeps this server from storing entries, or soon will.
func (c serverState) ownProblems() wire.Problems {
	onlyVoter := c.isVoter && c.voters == 1
	switch {
	case c.diskErr != nil:
		p := badDiskProblem(c.name, c.diskErr)
		p.StopsWrites = c.isLeader || onlyVoter
		return wire.Problems{p}
	case c.room == consensus.RoomNone && !c.clusterLacksRoom:
		// This server's own disk is full. If the whole cluster lacks room, leaderProblems reports the full disks
		// instead.
		return wire.Problems{fullDiskProblem(c.name)}
	case c.behind && c.isVoter:
		return wire.Problems{behindProblem(c.name, nil)}
	case c.diskLow && !c.clusterLacksRoom:
		return wire.Problems{lowDiskProblem(c.name)}
	}
	return nil
}

// leaderProblems returns why this leader takes no writes.
func (c serverState) leaderProblems() (found wire.Problems) {
	if c.clusterLacksRoom {
		votersLowOnRoom := c.votersLowOnRoom
		if len(votersLowOnRoom) == 0 { // autopilot has not checked the servers yet
			votersLowOnRoom = []string{c.name}
		}
		found = append(found, wire.Problem{
			Kind: wire.ProblemDiskFull, Others: votersLowOnRoom, StopsWrites: true,
			Text:   fmt.Sprintf("Writes are refused, because the disk is nearly full on %s.", plural.List(votersLowOnRoom)),
			Advice: "Make room on the disk that has the data_dir, or delete what is not needed.",
		})
	}
	var silent []string
	for _, f := range c.followers {
		if f.Voter && f.Silent >= majorityLimit {
			silent = append(silent, f.name)
		}
	}
	slices.Sort(silent)
	p := wire.Problem{Node: c.name, StopsWrites: true, Advice: "Check the disks of the servers, and read the log of " + c.name + "."}
	switch {
	case len(silent) > 0 && c.voters-len(silent) < quorum(c.voters):
		p.Kind, p.Others = wire.ProblemNoMajority, silent
		p.Text = fmt.Sprintf("The leader %s has no majority: it gets no answer from %s.", c.name, plural.List(silent))
		p.Advice = "Check the network between the servers, and that all of them run."
	case !c.ready:
		p.Kind, p.Text = wire.ProblemNotReady, "The new leader "+c.name+" has not committed and applied its log yet."
		p.Advice = "Try again in a few seconds. If this lasts, check the disks of the servers, and read the log of " + c.name + "."
	case c.stall >= stallLimit:
		p.Kind, p.Text = wire.ProblemStalled, "The leader "+c.name+" commits nothing, although writes wait."
	default:
		return found
	}
	return append(found, p)
}

// followerProblems returns the problems of the other servers.
func (c serverState) followerProblems() (found wire.Problems) {
	var unableVoters []int // for each voter that cannot store entries: the position of that problem in found
	for _, f := range c.followers {
		problems := f.problems(c)
		if i := slices.IndexFunc(problems, storesNothing); i >= 0 && f.Voter {
			unableVoters = append(unableVoters, len(found)+i)
		}
		found = append(found, problems...)
	}
	// If the remaining voters are no quorum, these problems stop all writes. An idle leader would not notice that from a stall.
	if c.voters-len(unableVoters) < quorum(c.voters) {
		for _, i := range unableVoters {
			found[i].StopsWrites = true
		}
	}
	return found
}

// storesNothing reports whether a server with this problem cannot store entries.
func storesNothing(p wire.Problem) bool {
	return p.Kind == wire.ProblemDisk || p.Kind == wire.ProblemSilent
}

// problems returns the problems of a follower. A bad disk that the follower reports itself takes precedence over the
// leader's observations, because it is their cause.
func (f follower) problems(leader serverState) wire.Problems {
	// A server must store a new term before it answers in that term. So a bad disk can also make the follower look silent.
	if slices.ContainsFunc(f.reported, storesNothing) {
		return f.reported
	}
	if f.Voter && f.Silent >= silentLimit {
		return wire.Problems{{
			Kind: wire.ProblemSilent, Node: f.name, Others: []string{leader.name}, Detail: errorText(cmp.Or(f.pollErr, f.Err)),
			Text:   fmt.Sprintf("%s does not answer the leader %s.", f.name, leader.name),
			Advice: fmt.Sprintf("Check that %s runs, and that %s can reach it at %s.", f.name, leader.name, f.addr),
		}}
	}
	found := slices.Clone(f.reported)
	switch {
	case f.room == consensus.RoomNone: // a server of an older release reports its room, but no problems
		if !leader.clusterLacksRoom { // otherwise leaderProblems reports the full disks
			found = append(found, fullDiskProblem(f.name))
		}
	case f.Voter && f.Behind >= behindLimit:
		found = append(wire.Problems{behindProblem(f.name, f.Err)}, found...)
	}
	return found
}

func badDiskProblem(name string, cause error) wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemDisk, Node: name, Detail: cause.Error(),
		Text:   name + " cannot write its log: its disk hangs or fails.",
		Advice: "Check the disk that has the data_dir of " + name + ", and read the log of that server.",
	}
}

func fullDiskProblem(name string) wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemDiskFull, Node: name,
		Text: "The disk of " + name + " is full.", Advice: "Make room on the disk that has the data_dir of " + name + ".",
	}
}

func lowDiskProblem(name string) wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemDiskLow, Node: name,
		Text: "The disk of " + name + " is nearly full.", Advice: "Make room on the disk that has the data_dir of " + name + ".",
	}
}

func behindProblem(name string, cause error) wire.Problem {
	return wire.Problem{
		Kind: wire.ProblemBehind, Node: name, Detail: errorText(cause),
		Text:   name + " answers, but does not keep up with the leader.",
		Advice: "After a start, wait until it has caught up. Otherwise check the disk of " + name + ", and read the log of that server.",
	}
}

// maxDetail limits the Detail of a problem, in characters. An error can quote the answer of any server in gossip.
const maxDetail = 1000

// errorText returns an error as the Detail of a problem.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf("%.*s", maxDetail, strings.ReplaceAll(err.Error(), "rpc: ", ""))
}
