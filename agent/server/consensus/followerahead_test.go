package consensus_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func scriptedLeader(t *testing.T, nw *network, dir string) *scripted {
	trans := raft.NewNetworkTransport(dialer{nw.listen(), nw}, 1, 20*time.Second, nil)
	t.Cleanup(func() { trans.Close() })
	return &scripted{t: t, trans: trans, s: nw.start("b", dir, nil), term: 5}
}

// The leader has not got the answers of a follower, which has a newer snapshot meanwhile.
//
// What we rely on in Raft: it accepts an AppendEntries without entries and without a previous one, and a leader believes each success.
// Why: without our code, a follower would refuse entries that its snapshot has, and then install an older snapshot.
func TestAFollowerIsAheadOfWhatItsLeaderBelieves(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		l := scriptedLeader(t, newNetwork(t), dir)
		l.restores(20)
		if !l.sends(12, 5, 3) || !l.sends(18, 5, 3) {
			t.Fatal("the server refuses entries that its snapshot has")
		}
		l.has("snapshot", "21")
		l.restores(10)
		if !l.sends(21, 5, 1) {
			t.Fatal("the server refuses entries after an old snapshot")
		}
		l.has("snapshot", "21", "22")
	})
}

// A leader has sent the snapshot of a restore to this follower only, and the next leader does not know of it.
func TestAFollowerHasARestoreThatWasNotCommitted(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		nw := newNetwork(t)
		l := scriptedLeader(t, nw, dir)
		l.sends(0, 0, 3)
		l.restores(10)
		l.term = 6
		next := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: 6, PrevLogEntry: 3, PrevLogTerm: 5}
		next.Entries = []*raft.Log{{Index: 4, Term: 6}}
		if err := l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), next, new(raft.AppendEntriesResponse)); err == nil {
			t.Fatal("the server keeps a snapshot that the leader contradicts")
		}
		<-l.s.Halted()
		nw.stop(l.s)
		l = scriptedLeader(t, nw, dir)
		l.term = 6
		l.sends(0, 0, 1)
		l.has("1")
	})
}

// The log of a follower has entries of an earlier leader, up to the end of the snapshot that it gets, or beyond. The follower may die
// between storing the snapshot and deleting them.
func TestAFollowerHasEntriesThatItsSnapshotContradicts(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		last uint64
		dies bool
	}{{10, false}, {10, true}, {12, false}, {12, true}} {
		t.Run(fmt.Sprintf("%+v", row), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				l := scriptedLeader(t, nw, t.TempDir())
				old := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: 5}
				for i := range row.last {
					old.Entries = append(old.Entries, &raft.Log{Index: i + 1, Term: 5, Data: []byte("not committed")})
				}
				if err := l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), old, new(raft.AppendEntriesResponse)); err != nil {
					t.Fatal(err)
				}
				left := l.s.dies(t)
				l.term = 6
				l.restores(10)
				if row.dies {
					nw.stop(l.s)
					l = scriptedLeader(t, nw, left)
					l.term = 6
				}
				if !l.sends(10, 6, 1) {
					t.Fatal("the server refuses the entry after its snapshot")
				}
				l.has("snapshot", "11")
			})
		})
	}
}
