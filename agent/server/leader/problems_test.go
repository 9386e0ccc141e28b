package leader

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/server/consensus"
	"lictor/rpc/wire"
)

// wantProblems compares problems with a text such as "disk s2!, silent s3", in which "!" means that writes fail. It also checks
// that each problem lists the servers that it names, because the rights of callers depend on that.
func wantProblems(t *testing.T, problems wire.Problems, want, says string) {
	t.Helper()
	var got []string
	var texts string
	for _, p := range problems.Sorted() {
		label, text := strings.TrimSpace(string(p.Kind)+" "+p.Node), p.Text+" "+p.Advice+" "+p.Detail+"\n"
		if p.StopsWrites {
			label += "!"
		}
		got, texts = append(got, label), texts+text
		for _, name := range []string{"s1", "s2", "s3"} {
			listed := p.Node == name || slices.Contains(p.Others, name)
			if strings.Contains(text, name) && !listed {
				t.Errorf("%+v names %s, and does not list it", p, name)
			}
		}
		if p.Text == "" || p.Advice == "" {
			t.Errorf("%+v does not say what is wrong and what to do", p)
		}
	}
	if strings.Join(got, ", ") != want || !strings.Contains(texts, says) {
		t.Errorf("got %q, want %q with %q:\n%s", got, want, says, texts)
	}
}

func TestProblemsOfEachCondition(t *testing.T) {
	t.Parallel()
	broken := errors.New("input/output error")
	diskErr := func(name string) wire.Problems { return serverState{name: name, diskErr: broken}.problems() }
	follows := func(c *serverState) { c.isLeader, c.followers = false, nil }
	for name, row := range map[string]struct {
		change     func(c *serverState, s2, s3 *follower)
		want, says string
	}{
		"healthy": {func(*serverState, *follower, *follower) {}, "", ""},
		"stalls of two seconds": {func(c *serverState, s2, _ *follower) {
			c.stall, s2.Behind = 2*time.Second, 4*time.Second
		}, "", ""},
		"before the barrier":   {func(c *serverState, _, _ *follower) { c.ready = false }, "not-ready s1!", ""},
		"no commit":            {func(c *serverState, _, _ *follower) { c.stall = stallLimit }, "stalled s1!", ""},
		"the leader's disk":    {func(c *serverState, _, _ *follower) { c.diskErr = broken }, "disk s1!", ""},
		"own disk":             {func(c *serverState, _, _ *follower) { follows(c); c.diskErr, c.behind = broken, true }, "disk s1", ""},
		"own disk, only voter": {func(c *serverState, _, _ *follower) { follows(c); c.diskErr, c.voters = broken, 1 }, "disk s1!", ""},
		"own disk is full":     {func(c *serverState, _, _ *follower) { follows(c); c.room = consensus.RoomNone }, "disk-full s1", ""},
		"own disk runs low":    {func(c *serverState, _, _ *follower) { c.diskLow = true }, "disk-low s1", "nearly full"},
		"own lag":              {func(c *serverState, _, _ *follower) { follows(c); c.behind = true }, "behind s1", ""},
		"own lag, no vote":     {func(c *serverState, _, _ *follower) { follows(c); c.behind, c.isVoter = true, false }, "", ""},
		"a follower's disk": {func(_ *serverState, s2, _ *follower) {
			s2.reported, s2.Behind = diskErr("s2"), time.Minute
		}, "disk s2", ""},
		"the disks of an idle majority": {func(_ *serverState, s2, s3 *follower) {
			s2.reported, s3.reported = diskErr("s2"), diskErr("s3")
		}, "disk s2!, disk s3!", ""},
		"a disk and a silent voter": {func(_ *serverState, s2, s3 *follower) {
			s2.reported, s3.Silent = diskErr("s2"), silentLimit
		}, "disk s2!, silent s3!", ""},
		"a full disk of an older server": {func(_ *serverState, s2, _ *follower) { s2.room = consensus.RoomNone }, "disk-full s2", ""},
		"no room in the cluster": {func(c *serverState, _, _ *follower) {
			c.clusterLacksRoom, c.votersLowOnRoom = true, []string{"s2", "s3"}
		}, "disk-full!", "on s2 and s3"},
		"no room on a new leader": {func(c *serverState, _, _ *follower) { c.clusterLacksRoom, c.room = true, consensus.RoomNone }, "disk-full!", "on s1"},
		"a silent voter":          {func(_ *serverState, s2, _ *follower) { s2.Silent = silentLimit }, "silent s2", "at 192.0.2.2:8300"},
		"a voter that stores nothing": {func(_ *serverState, _, s3 *follower) {
			s3.Behind, s3.Err = behindLimit, broken
		}, "behind s3", ""},
		"a new server that catches up": {func(c *serverState, _, s3 *follower) {
			c.voters, s3.Voter, s3.Behind, s3.Silent = 2, false, time.Hour, time.Hour
		}, "", ""},
		"no majority": {func(_ *serverState, s2, s3 *follower) {
			s2.Silent, s3.Silent = majorityLimit, majorityLimit
		}, "no-majority s1!", "from s2 and s3"},
	} {
		t.Run(name, func(t *testing.T) {
			c := serverState{name: "s1", voters: 3, isVoter: true, isLeader: true, ready: true, followers: []follower{
				{Follower: consensus.Follower{Voter: true}, name: "s2", addr: "192.0.2.2:8300"},
				{Follower: consensus.Follower{Voter: true}, name: "s3", addr: "192.0.2.3:8300"},
			}}
			row.change(&c, &c.followers[0], &c.followers[1])
			wantProblems(t, c.problems(), row.want, row.says)
		})
	}
}

func TestProblemsWithoutALeader(t *testing.T) {
	t.Parallel()
	var (
		follows  = answer{stats: wire.RaftStats{LastContact: "1m"}}
		isLeader = answer{stats: wire.RaftStats{LastContact: lastContactLeader}}
		silent   = answer{err: context.DeadlineExceeded}
		stopped  = answer{err: errors.New("connect: connection refused")}
		rejected = answer{err: stopped.err, inGossip: true}
		badTLS   = answer{err: errors.New("the peer has refused our certificate"), inGossip: true}
		joined   = answer{stats: isLeader.stats, inGossip: true}
		hasData  = answer{stats: wire.RaftStats{LastIndex: 9}}
		diskless = answer{stats: wire.RaftStats{Problems: serverState{name: "s2", diskErr: os.ErrClosed}.problems()}}
	)
	voter := func(leader string, others ...answer) survey {
		for i := range others {
			others[i].name = fmt.Sprint("s", i+2)
		}
		return survey{name: "s1", addr: "192.0.2.1:8300", isVoter: true, leader: leader, answers: others}
	}
	hasNoConfig := func(others ...answer) survey {
		return survey{name: "s1", hasNoConfig: true, liveServers: len(others) + 1, bootstrapExpect: 3, answers: voter("", others...).answers}
	}
	removed := voter("", isLeader, follows)
	noDisk := voter("", isLeader, follows)
	noDisk.diskErr = os.ErrClosed
	removed.addr, removed.isVoter = "", false
	for name, row := range map[string]struct {
		survey     survey
		want, says string
	}{
		"the others are stopped":    {voter("", stopped, stopped), "no-leader!", "1 of 3 servers is up, 2 are needed. Start s2 and s3."},
		"a firewall may reject":     {voter("", rejected, rejected), "no-leader!", "If it runs, check the firewall."},
		"cut off":                   {voter("", silent, silent), "cut-off s1!", "no answer from s2 and s3"},
		"cut off a moment ago":      {voter("s2", silent, silent), "cut-off s1!", "no answer from s2 and s3"},
		"one silent, one stopped":   {voter("", silent, stopped), "cut-off s1!", "Connections to s3 are refused"},
		"deaf":                      {voter("", follows, isLeader), "cut-off s1!", "does not hear from the leader s3"},
		"mute":                      {voter("s2", silent, follows), "cut-off s1!", "no answer from the leader s2"},
		"behind a bridge":           {voter("", silent, follows), "no-leader!", "no answer from s2"},
		"an election":               {voter("", follows, follows), "no-leader!", "3 of 3 servers are up"},
		"an election with bad disk": {voter("", diskless, stopped), "no-leader!, disk s2", "s2 cannot write"},
		"the leader answers late":   {voter("s2", isLeader, follows), "", ""},
		"deaf for lack of a disk":   {noDisk, "disk s1!", ""},
		"removed":                   {removed, "cut-off s1!", "It was removed"},
		"waits for bootstrap": {survey{name: "s1", liveServers: 2, bootstrapExpect: 3}, "no-leader s1!",
			"2 of 3 servers are up, and bootstrap_expect"},
		"handshakes fail":              {voter("", badTLS, badTLS), "cut-off s1!", "our certificate"},
		"no handshake with the leader": {voter("s2", badTLS, follows), "cut-off s1!", "our certificate"},
		"removed, and in gossip":       {survey{name: "s1", answers: voter("", joined).answers}, "kept-out s1!", "within a minute"},
		"new, beside a leader":         {hasNoConfig(joined), "kept-out s1!", "within a minute"},
		"new, and no leader":           {hasNoConfig(hasData), "no-leader s1!", "Run lictor health on s2."},
		"new, and handshakes fail":     {hasNoConfig(badTLS), "cut-off s1!", "our certificate"},
		"new, like the other":          {hasNoConfig(answer{}), "no-leader s1!", "2 of 3 servers are up, and bootstrap_expect"},
		"in no cluster":                {survey{name: "s1", liveServers: 1}, "no-leader s1!", "Make it join"},
	} {
		t.Run(name, func(t *testing.T) {
			problems := row.survey.problems()
			wantProblems(t, problems, row.want, row.says)
			for _, p := range problems {
				if p.Kind == wire.ProblemCutOff && strings.Contains(p.Advice, "Start") {
					t.Errorf("the advice is to start servers that may run: %s", p.Advice)
				}
			}
		})
	}
}
