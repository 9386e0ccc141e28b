package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A server that cannot call the leader has caught up only if it has applied a recent commit index of the current term.
func TestReachedKnownCommitIndex(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		leaderTerm, commitIndex uint64
		silence                 time.Duration
		want                    bool
	}{
		"up to date":                        {leaderTerm: 1, commitIndex: 1, want: true},
		"a committed entry is missing":      {leaderTerm: 1, commitIndex: 2},
		"the last message is old":           {leaderTerm: 1, commitIndex: 1, silence: 2 * catchUpRetry},
		"nothing is committed":              {leaderTerm: 1},
		"only an earlier term is committed": {leaderTerm: 2, commitIndex: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conf, logs := raft.DefaultConfig(), raft.NewInmemStore()
				conf.LocalID, conf.Logger = "b", hclog.NewNullLogger()
				addr, trans := raft.NewInmemTransport("")
				trans.Connect(addr, trans)
				follower, err := raft.NewRaft(conf, &raft.MockFSM{}, logs, logs, raft.NewInmemSnapshotStore(), trans)
				noError(t, err)
				defer func() { noError(t, follower.Shutdown().Error()) }()
				n := &Node{raft: follower, machine: &machine{}, store: &storage.Storage{Logs: logs}}
				n.age.recordUpToDate(time.Now())

				noError(t, trans.AppendEntries(conf.LocalID, addr, &raft.AppendEntriesRequest{
					RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
					Term:      row.leaderTerm, LeaderCommitIndex: row.commitIndex, Entries: []*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}},
				}, &raft.AppendEntriesResponse{}))
				n.recordLeaderCommit(row.commitIndex)
				time.Sleep(row.silence) // of the fake clock
				if got := n.reachedKnownCommitIndex(); got != row.want {
					t.Errorf("got %v, want %v", got, row.want)
				}
			})
		})
	}
}
