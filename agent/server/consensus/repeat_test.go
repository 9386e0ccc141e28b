package consensus_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/test/harness/expect"
)

// dialer is a raft.StreamLayer that only dials.
type dialer struct {
	net.Listener
	nw *network
}

func (d dialer) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return d.nw.dial("leader")(ctx, string(addr))
}

// scripted is a leader that sends what the test wants.
type scripted struct {
	t     *testing.T
	trans *raft.NetworkTransport
	s     *server
	term  uint64
}

func (l *scripted) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("leader"), Addr: []byte("127.0.0.1:1")}
}

// sends sends entries that follow an entry, and returns whether the server took them. All are committed.
func (l *scripted) sends(after, afterTerm uint64, count int) bool {
	l.t.Helper()
	req := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: l.term, PrevLogEntry: after, PrevLogTerm: afterTerm, LeaderCommitIndex: after + uint64(count)}
	for i := range count {
		index := after + 1 + uint64(i)
		req.Entries = append(req.Entries, &raft.Log{Index: index, Term: l.term, Type: raft.LogCommand, Data: fmt.Append(nil, index)})
	}
	var resp raft.AppendEntriesResponse
	if err := l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), req, &resp); err != nil {
		l.t.Fatal(err)
	}
	return resp.Success
}

// restores sends a snapshot that ends with an entry of this term.
func (l *scripted) restores(last uint64) {
	l.t.Helper()
	time.Sleep(time.Millisecond) // it is part of a snapshot's name
	data, err := json.Marshal([]string{"snapshot"})
	if err != nil {
		l.t.Fatal(err)
	}
	conf := raft.Configuration{Servers: []raft.Server{{ID: "leader", Address: "127.0.0.1:1"}, {ID: "b", Address: raft.ServerAddress(l.s.addr)}}}
	req := &raft.InstallSnapshotRequest{
		RPCHeader: l.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: l.term, LastLogIndex: last, LastLogTerm: l.term,
		Configuration: raft.EncodeConfiguration(conf), ConfigurationIndex: 1, Size: int64(len(data)),
	}
	var resp raft.InstallSnapshotResponse
	if err := l.trans.InstallSnapshot("b", raft.ServerAddress(l.s.addr), req, &resp, bytes.NewReader(data)); err != nil || !resp.Success {
		l.t.Fatalf("%+v, %v", resp, err)
	}
}

// has waits until the state machine has these entries.
func (l *scripted) has(want ...string) {
	l.t.Helper()
	expect.Eventually(l.t, fmt.Sprintf("the entries %q", want), func() bool { return fmt.Sprint(l.s.fsm.all()) == fmt.Sprint(want) })
}

// After a snapshot, the leader repeats messages whose answers it did not get. The server accepts them, keeps
// what it has acknowledged, and does not need the snapshot again.
//
// What we rely on in Raft: after a snapshot it reads only the term of its last entry, and clears the log with DeleteRange after Restore.
// Why: without our code, a follower would delete entries that it has acknowledged, and get the same snapshot again and again.
func TestRepeatedAfterSnapshot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		trans := raft.NewNetworkTransport(dialer{nw.listen(), nw}, 1, 20*time.Second, nil)
		t.Cleanup(func() { trans.Close() })
		l := &scripted{t: t, trans: trans, s: nw.start("b", t.TempDir(), nil), term: 5}
		l.restores(10)
		for range 2 {
			if !l.sends(10, 5, 2) {
				t.Fatal("the server refuses the entries after the snapshot")
			}
		}
		l.has("snapshot", "11", "12")
		l.restores(10) // an old message that has been on its way for long
		if !l.sends(12, 5, 1) {
			t.Fatal("the server has lost entries that it has acknowledged")
		}
		l.has("snapshot", "11", "12", "13")

		// A new leader has other entries after its snapshot than the old one.
		l.term = 6
		l.restores(12)
		if !l.sends(12, 6, 2) {
			t.Fatal("the server refuses the entries of a new leader")
		}
		l.has("snapshot", "13", "14")
	})
}

// A snapshot that was held up arrives when the server has more. It takes back neither the state nor a change of the servers.
//
// What we rely on in Raft: its main loop takes a message only when it has finished the one before.
// Why: it installs a snapshot that was held up over a newer state, and forgets later changes of the servers.
func TestALateSnapshotTakesNothingBack(t *testing.T) {
	t.Parallel()
	for name, goesOn := range map[string]func(*scripted){
		"entries":               func(l *scripted) { l.sends(10, 5, 2) },
		"a snapshot":            func(l *scripted) { l.restores(20); l.sends(20, 5, 2) },
		"a change of servers":   func(l *scripted) { l.adds("c", 10) },
		"a snapshot of its own": func(l *scripted) { l.sends(10, 5, 2); l.s.Raft().Snapshot().Error() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				trans := raft.NewNetworkTransport(dialer{nw.listen(), nw}, 1, 20*time.Second, nil)
				t.Cleanup(func() { trans.Close() })
				l := &scripted{t: t, trans: trans, s: nw.start("b", t.TempDir(), nil), term: 5}
				has := func() string {
					synctest.Wait()
					return fmt.Sprint(l.s.fsm.all(), l.s.AppliedIndex(), l.s.Peers())
				}
				l.restores(10)
				goesOn(l)
				before := has()
				l.restores(10)
				if after := has(); after != before {
					t.Errorf("the server had %s, and has %s", before, after)
				}
			})
		})
	}
}

// adds sends an entry that adds a server, after an entry of this term.
func (l *scripted) adds(id raft.ServerID, after uint64) {
	l.t.Helper()
	servers := raft.Configuration{Servers: append(l.s.Servers(), raft.Server{ID: id, Address: "127.0.0.1:2"})}
	req := &raft.AppendEntriesRequest{RPCHeader: l.header(), Term: l.term, PrevLogEntry: after, PrevLogTerm: l.term}
	req.Entries = []*raft.Log{{Index: after + 1, Term: l.term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(servers)}}
	var resp raft.AppendEntriesResponse
	if err := l.trans.AppendEntries("b", raft.ServerAddress(l.s.addr), req, &resp); err != nil || !resp.Success {
		l.t.Fatalf("%+v, %v", resp, err)
	}
}
