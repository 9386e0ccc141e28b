package consensus_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// The tests in this file provoke behaviour of Raft that it does not promise, and that this package relies on.

// Raft refuses a snapshot if nothing was applied, and while the servers change. Neither is an error for the operator.
func TestRefusedSnapshotsAreNoErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, logged := newNetwork(t), new(expect.Log)
		debug := func(c *consensus.Config) { c.Log = hclog.New(&hclog.LoggerOptions{Output: logged, Level: hclog.Debug}) }
		refuses := func(s *server) {
			t.Helper()
			err := s.Raft().Snapshot().Error()
			if err == nil {
				t.Fatal("Raft has taken a snapshot")
			}
			for line := range strings.Lines(logged.TakeNew()) {
				if strings.Contains(line, err.Error()) && !strings.Contains(line, "[DEBUG]") {
					t.Errorf("logged %s", line)
				}
			}
		}
		refuses(nw.start("new", "", debug))

		s := leader(t, nw.start("a", "", func(c *consensus.Config) { alone(c); debug(c) }))
		s.fsm.saving = func() { // the change comes after the state of the snapshot
			s.Raft().AddNonvoter("b", "127.0.0.1:1", 0, 0)
			time.Sleep(time.Millisecond)
		}
		refuses(s)
	})
}

// electAgain stops the first leader of a cluster, which was elected without a pre-vote, and returns the next one.
func electAgain(t *testing.T, nw *network, servers []*server) *server {
	first := leader(t, servers...)
	others := slices.DeleteFunc(servers, func(s *server) bool { return s == first })
	for _, s := range others {
		expect.Eventually(t, "a follower to have all entries", func() bool { return s.LastIndex() == first.LastIndex() })
	}
	nw.stop(first)
	return leader(t, others...)
}

// Raft counts a server as a vote in a pre-vote if its error has the text of a server that does not know pre-votes.
func TestServersWithoutPreVoteElectALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		var servers []*server
		for i := range 3 {
			servers = append(servers, nw.start(fmt.Sprint("server-", i), "", func(c *consensus.Config) {
				nw.expect(3)(c)
				c.NoPreVote = func(string) bool { return true }
			}))
		}
		electAgain(t, nw, servers).put(t, "x")
	})
}

// Raft takes a TimeoutNow without a sender as the order to stand for election. It tells the last term of its log only in Stats.
//
// What we rely on in Raft: a TimeoutNow without a sender starts an election, and Stats has last_log_term.
// Why: it has no method for either.
func TestStandAndLastTerm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		servers := newNetwork(t).trio()
		old := leader(t, servers...)
		next := servers[0]
		if next == old {
			next = servers[1]
		}
		expect.Eventually(t, "the follower to have all entries", func() bool { return next.LastIndex() == old.LastIndex() })
		term := old.Raft().CurrentTerm()
		next.StartElection(t.Context())
		if got := leader(t, next).LastTerm(); got != term+1 {
			t.Errorf("the log ends in term %d, want %d", got, term+1)
		}
	})
}

// Raft reads a snapshot in its main loop, from the connection of the request and without a deadline. A leader that stops in the
// middle of one does not block the server.
//
// What we rely on in Raft: it reads a request and writes the answer by turns, without deadlines.
// Why: without our code, a leader that stops in the middle of a snapshot would block the follower.
func TestALeaderStopsInTheMiddleOfASnapshot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		trans := raft.NewNetworkTransportWithLogger(dialer{nw.listen(), nw}, 1, time.Hour, hclog.NewNullLogger())
		defer trans.Close()
		l := &scripted{t: t, trans: trans, s: nw.start("b", "", nil), term: 5}
		data, rest := io.Pipe()
		defer rest.CloseWithError(errors.New("the test has ended"))
		req := &raft.InstallSnapshotRequest{
			RPCHeader: l.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: l.term, LastLogIndex: 10, LastLogTerm: l.term,
			Configuration: raft.EncodeConfiguration(raft.Configuration{}), Size: 1 << 30,
		}
		go trans.InstallSnapshot("b", raft.ServerAddress(l.s.addr), req, new(raft.InstallSnapshotResponse), data)
		if _, err := rest.Write(make([]byte, 1<<20)); err != nil { // more than the buffers hold
			t.Fatal(err)
		}
		if !l.sends(0, 0, 1) {
			t.Error("the server refuses entries")
		}
		l.has("1")
	})
}

// The start removes a snapshot that Raft has begun to write, and not finished.
func TestUnfinishedSnapshotOfRaft(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		store, err := raft.NewFileSnapshotStoreWithLogger(filepath.Join(dir, "raft"), 1, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		sink, err := store.Create(raft.SnapshotVersionMax, 100, 2, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer sink.Cancel()
		leader(t, newNetwork(t).start("a", dir, alone))
		if left, err := os.ReadDir(filepath.Join(dir, "raft", "snapshots")); err != nil || len(left) > 0 {
			t.Errorf("the folder of snapshots has %v, %v", left, err)
		}
	})
}

// Raft reports pre-votes under the name of votes. They have a metric of their own all the same.
func TestPreVotesHaveAMetric(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := metrics.NewInmemSink(time.Hour, time.Hour)
		if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, sink); err != nil {
			t.Fatal(err)
		}
		defer metrics.NewGlobal(&metrics.Config{}, &metrics.BlackholeSink{})
		nw := newNetwork(t)
		electAgain(t, nw, nw.trio())
		if _, measured := sink.Data()[0].Samples["raft.rpc.requestPreVote"]; !measured {
			t.Error("the election has left no raft.rpc.requestPreVote")
		}
	})
}
