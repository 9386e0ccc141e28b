package consensus_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
)

// addressee is a new server to which a test sends the messages of leaders and candidates.
type addressee struct {
	*server
	t     *testing.T
	nw    *network
	dir   string
	disk  *badDisk
	trans *raft.NetworkTransport
}

func newAddressee(t *testing.T) *addressee {
	s := &addressee{t: t, nw: newNetwork(t), dir: t.TempDir()}
	s.trans = raft.NewNetworkTransportWithLogger(dialer{s.nw.listen(), s.nw}, 1, time.Minute, hclog.NewNullLogger())
	t.Cleanup(func() { s.trans.Close() })
	s.start()
	return s
}

func (s *addressee) start() {
	s.disk = &badDisk{}
	s.server = s.nw.start("addressee", s.dir, func(c *consensus.Config) { c.Dev, c.NoLogCache = false, true; s.disk.use(c) })
	s.t.Cleanup(s.disk.heal)
}

func headerOf(name string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(name), Addr: []byte(name + ":8300")}
}

// send sends commands of a leader, with the term of this leader.
func (s *addressee) send(m raft.AppendEntriesRequest, commands ...string) (resp raft.AppendEntriesResponse) {
	m.RPCHeader = headerOf("leader")
	for i, command := range commands {
		m.Entries = append(m.Entries, &raft.Log{Index: m.PrevLogEntry + uint64(i) + 1, Term: m.Term, Data: []byte(command)})
	}
	if err := s.trans.AppendEntries("addressee", raft.ServerAddress(s.addr), &m, &resp); err != nil {
		s.t.Log(err)
	}
	synctest.Wait()
	return resp
}

// install sends a snapshot of the leader of term.
func (s *addressee) install(term, lastIndex, lastTerm uint64) {
	s.t.Helper()
	const state = `["from a snapshot"]`
	req := &raft.InstallSnapshotRequest{
		RPCHeader: headerOf("leader"), SnapshotVersion: 1, Term: term, LastLogIndex: lastIndex, LastLogTerm: lastTerm,
		Configuration: raft.EncodeConfiguration(raft.Configuration{}), Size: int64(len(state)),
	}
	var resp raft.InstallSnapshotResponse
	if err := s.trans.InstallSnapshot("addressee", raft.ServerAddress(s.addr), req, &resp, strings.NewReader(state)); err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
}

func (s *addressee) votesFor(name string, term, lastTerm uint64) bool {
	var resp raft.RequestVoteResponse
	req := &raft.RequestVoteRequest{RPCHeader: headerOf(name), Term: term, LastLogTerm: lastTerm, LastLogIndex: 1, LeadershipTransfer: true}
	if err := s.trans.RequestVote("addressee", raft.ServerAddress(s.addr), req, &resp); err != nil {
		s.t.Fatal(err)
	}
	return resp.Granted
}

// What we rely on in Raft: heartbeats work through Transport.Consumer too, and one of the same term changes only the last contact.
// Why: its own path for them changes the term outside the main loop, so servers can apply different entries. See
// https://github.com/hashicorp/raft/issues/695.
func TestHeartbeatsChangeNothingOutsideTheMainLoop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAddressee(t)
		s.send(raft.AppendEntriesRequest{Term: 5}, "a")
		var slow valve
		slow.shut()
		s.disk.failIf(func(write string) bool {
			if write == "entries" {
				slow.pass()
			}
			return false
		})
		heartbeat := func(term uint64) (resp raft.AppendEntriesResponse, err error) {
			req := &raft.AppendEntriesRequest{RPCHeader: headerOf("leader"), Term: term}
			err = s.trans.AppendEntries("addressee", raft.ServerAddress(s.addr), req, &resp)
			return resp, err
		}
		go s.send(raft.AppendEntriesRequest{Term: 5, PrevLogEntry: 1, PrevLogTerm: 5}, "b")
		synctest.Wait() // the main loop waits for the disk
		for term, want := range map[uint64]bool{4: false, 5: true} {
			if resp, err := heartbeat(term); err != nil || resp.Success != want || resp.Term != 5 {
				t.Errorf("a heartbeat of term %d: %+v, %v", term, resp, err)
			}
		}
		later := begin(func() error { _, err := heartbeat(6); return err })
		time.Sleep(time.Second)
		if term := s.Raft().CurrentTerm(); term != 5 {
			t.Errorf("the term is %d, while the main loop stores an entry of term 5", term)
		}
		slow.open()
		if err := <-later; err != nil || s.Raft().CurrentTerm() != 6 {
			t.Errorf("afterwards the term is %d: %v", s.Raft().CurrentTerm(), err)
		}
		time.Sleep(time.Second)
	})
}

// A leader sends a limited number of entries at once. Those behind them may be of an earlier leader.
//
// What we rely on in Raft: a follower takes its commit index from LeaderCommitIndex alone.
// Why: without our code, it would apply entries of an earlier leader that stand behind those of the message.
func TestOnlyEntriesThatWereComparedAreApplied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAddressee(t)
		s.send(raft.AppendEntriesRequest{Term: 1}, "a", "never committed")
		s.send(raft.AppendEntriesRequest{Term: 2, LeaderCommitIndex: 2, Entries: []*raft.Log{{Index: 1, Term: 1, Data: []byte("a")}}})
		s.send(raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 2}, "b")
		if got := s.fsm.all(); !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("applied: %q", got)
		}
	})
}

// Each write that a new leader causes fails once. The follower has to take the same message when it is repeated.
//
// What we rely on in Raft: a write may take any time, and may end its goroutine at a stop.
// Why: it panics if it cannot store the term, and refuses all entries after a failed write that follows a truncation.
func TestAFollowerSurvivesEachFailedWrite(t *testing.T) {
	t.Parallel()
	for _, failing := range []string{"CurrentTerm", "delete", "entries"} {
		synctest.Test(t, func(t *testing.T) {
			s := newAddressee(t)
			s.send(raft.AppendEntriesRequest{Term: 1}, "a", "never committed", "nor this")
			failed := false
			s.disk.failIf(func(write string) bool {
				fails := write == failing && !failed
				failed = failed || fails
				return fails
			})
			for range 2 {
				s.send(raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 2}, "b")
			}
			if got := s.fsm.all(); !failed || !slices.Equal(got, []string{"a", "b"}) {
				t.Errorf("after a write of %s has failed (%v): %q", failing, failed, got)
			}
		})
	}
}

// A vote takes two writes. Whichever of them is lost, a candidate with too short a log gets no vote.
//
// What we rely on in Raft: it stores a vote as LastVoteTerm and then LastVoteCand.
// Why: after a crash between the two, a candidate with too short a log would get the vote.
func TestHalfAVoteIsNoVote(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"LastVoteTerm", "LastVoteCand"} {
		synctest.Test(t, func(t *testing.T) {
			s := newAddressee(t)
			if !s.votesFor("stale", 1, 0) {
				t.Fatal("no vote")
			}
			s.send(raft.AppendEntriesRequest{Term: 2}, "a")
			s.disk.failIf(func(write string) bool { return write == lost })
			if s.votesFor("good", 3, 2) {
				t.Errorf("a vote without its %s", lost)
			}
			s.nw.stop(s.server)
			s.start()
			if s.votesFor("stale", 3, 1) {
				t.Errorf("without %s, a candidate that lacks an entry gets the vote", lost)
			}
			if !s.votesFor("good", 3, 2) {
				t.Error("no vote after the restart")
			}
			s.nw.stop(s.server)
			s.start()
			if s.votesFor("another", 3, 2) {
				t.Error("two votes in one term")
			}
		})
	}
}

func TestALateTransferDeposesNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAddressee(t)
		s.send(raft.AppendEntriesRequest{Term: 2}, "a")
		for _, from := range []string{"former", "leader"} {
			s.trans.TimeoutNow("addressee", raft.ServerAddress(s.addr), &raft.TimeoutNowRequest{RPCHeader: headerOf(from)}, &raft.TimeoutNowResponse{})
			synctest.Wait()
			if stands := s.Raft().CurrentTerm() > 2; stands != (from == "leader") {
				t.Errorf("told by %s, it stands for election: %v", from, stands)
			}
		}
	})
}

// A follower that cannot read its log refuses all messages, and so the leader sends its snapshot, which may be older than the state.
func TestASnapshotTakesNothingBackWhileTheLogIsUnreadable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAddressee(t)
		s.send(raft.AppendEntriesRequest{Term: 1, LeaderCommitIndex: 3}, "a", "b", "c")
		s.disk.unreadable.Store(true)
		defer s.disk.unreadable.Store(false)
		const state = `["a","b"]`
		req := &raft.InstallSnapshotRequest{
			RPCHeader: headerOf("leader"), SnapshotVersion: 1, Term: 1, LastLogIndex: 2, LastLogTerm: 1,
			Configuration: raft.EncodeConfiguration(raft.Configuration{}), Size: int64(len(state)),
		}
		var resp raft.InstallSnapshotResponse
		err := s.trans.InstallSnapshot("addressee", raft.ServerAddress(s.addr), req, &resp, strings.NewReader(state))
		if got := s.fsm.all(); err != nil || !resp.Success || len(got) != 3 {
			t.Errorf("the state is %q: %+v, %v", got, resp, err)
		}
	})
}

// The candidate has been added by entries that this server lacks. A server that was removed has no more entries than this one.
//
// What we rely on in Raft: it uses the id of a candidate only to look it up among its servers.
// Why: it refuses a voter that it does not know yet, which may be the only one that can win.
func TestACandidateWithALongerLogMayBeUnknown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newAddressee(t)
		servers := raft.Configuration{Servers: []raft.Server{
			{ID: "addressee", Address: raft.ServerAddress(s.addr)}, {ID: "leader", Address: "leader:8300"},
		}}
		entry := &raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(servers)}
		s.send(raft.AppendEntriesRequest{Term: 1, Entries: []*raft.Log{entry}})
		time.Sleep(30 * time.Second) // it forgets its leader
		for _, lastTerm := range []uint64{1, 2} {
			var resp raft.RequestPreVoteResponse
			req := &raft.RequestPreVoteRequest{RPCHeader: headerOf("unknown"), Term: 3, LastLogIndex: 1, LastLogTerm: lastTerm}
			err := s.trans.RequestPreVote("addressee", raft.ServerAddress(s.addr), req, &resp)
			voted := s.votesFor("unknown", 3, lastTerm)
			if want := lastTerm == 2; err != nil || resp.Granted != want || voted != want {
				t.Errorf("with an entry of term %d: pre-vote %v, vote %v, %v", lastTerm, resp.Granted, voted, err)
			}
		}
	})
}

// Whatever a leader sends, its follower gives it up one election timeout later, or at once if the leader's process has ended.
func TestEachMessageOfALeaderIsContact(t *testing.T) {
	t.Parallel()
	for name, send := range map[string]func(*addressee){
		"a heartbeat":     func(s *addressee) { s.send(raft.AppendEntriesRequest{Term: 2}) },
		"entries":         func(s *addressee) { s.send(raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1}, "b") },
		"a snapshot":      func(s *addressee) { s.install(2, 100, 2) },
		"a late snapshot": func(s *addressee) { s.install(2, 1, 1) },
	} {
		for _, ends := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", the leader ends: ", ends), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					s := newAddressee(t)
					s.nw.cut["leader:8300"] = !ends // otherwise its port refuses connections
					s.send(raft.AppendEntriesRequest{Term: 1, LeaderCommitIndex: 1}, "a")
					timeout := s.cfg.ElectionTimeout()
					time.Sleep(timeout * 5 / 2)
					send(s)
					sent, least, most := time.Now(), timeout, timeout+20*time.Millisecond
					if ends {
						s.CloseConns()
						least, most = 0, 50*time.Millisecond
					}
					for addr, _ := s.Leader(); addr != "" && time.Since(sent) <= most; addr, _ = s.Leader() {
						time.Sleep(5 * time.Millisecond)
					}
					if kept := time.Since(sent); kept < least || kept > most {
						t.Errorf("it keeps the leader for %s, want %s to %s", kept, least, most)
					}
				})
			})
		}
	}
}

// What we rely on in Raft: after its start, it asks for the log's first and last index only to take snapshots and to delete entries.
// Why: it subtracts the snapshot's index from that of an empty log, which overflows.
func TestAFollowerWithOnlyASnapshotTakesNoOther(t *testing.T) {
	t.Parallel()
	for name, entries := range map[string][]string{"a new server": nil, "a server that was behind": {"a", "b"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newAddressee(t)
				var taken atomic.Int32
				s.fsm.saving = func() { taken.Add(1) }
				if err := s.Reload(consensus.Settings{SnapshotInterval: time.Second, SnapshotThreshold: 2}); err != nil {
					t.Fatal(err)
				}
				s.send(raft.AppendEntriesRequest{Term: 1}, entries...)
				s.install(1, 100, 1)
				time.Sleep(2 * time.Minute) // the first interval is the default one
				if n := taken.Load(); n != 0 {
					t.Fatalf("it has taken %d snapshots of the same state", n)
				}
				s.send(raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 100, PrevLogTerm: 1, LeaderCommitIndex: 102}, "c", "d")
				time.Sleep(10 * time.Second)
				if n := taken.Load(); n != 1 {
					t.Errorf("it has taken %d snapshots after enough entries", n)
				}
			})
		})
	}
}
