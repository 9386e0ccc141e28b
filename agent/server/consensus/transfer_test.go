package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// uselessFollowers has the ways in which a follower can be of no use as a leader.
var uselessFollowers = map[string]func(*frail){
	"gets nothing":    func(s *frail) { s.requests.shut() },
	"answers nothing": func(s *frail) { s.answers.shut() },
	"disk hangs":      func(s *frail) { s.disk.shut() },
	"disk fails":      func(s *frail) { s.disk.fail() },
}

// A transfer to such a server fails, holds up no write, and leaves nothing behind, even if the leadership is lost in the middle of it.
//
// What we rely on in Raft: TimeoutNow starts an election, whoever sends it.
// Why: after its own transfer was interrupted, a leader refuses all writes. See https://github.com/hashicorp/raft/issues/696.
func TestTransfersToAServerThatHangs(t *testing.T) {
	t.Parallel()
	for name, breaks := range uselessFollowers {
		for _, interrupted := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", interrupted), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					lead, others := frailCluster(t, 3, 0, 5)
					transfer := func() error { return lead.TransferLeadership(t.Context(), others[0].cfg.NodeID) }
					breaks(others[0])
					lead.put(t, "missed")
					first := begin(transfer)
					time.Sleep(time.Second)
					lead.put(t, "during the transfer")
					if err := <-first; err == nil || !lead.IsLeader() {
						t.Fatalf("the transfer: %v", err)
					}
					second := begin(transfer)
					if interrupted {
						others[1].requests.shut()
						others[0].requests.shut()
						time.Sleep(4 * time.Second)
					}
					<-second
					others[0].heal()
					others[1].heal()
					time.Sleep(15 * time.Second)
					if now := frailLeader(t, append(others, lead)...); now != lead {
						if err := now.TransferLeadership(t.Context(), lead.cfg.NodeID); err != nil {
							t.Fatal(err)
						}
					}
					frailLeader(t, lead).put(t, "afterwards")
				})
			})
		}
	}
}

func TestTransferToAnyServerChoosesOneThatAnswers(t *testing.T) {
	t.Parallel()
	for sick := range 2 {
		synctest.Test(t, func(t *testing.T) {
			lead, others := frailCluster(t, 3, 0, 5)
			others[sick].requests.shut()
			if err := lead.TransferLeadership(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			frailLeader(t, others[1-sick])
		})
	}
}

// The leader loses the leadership at each point of a command with three entries. ErrNoLeader is true only before the first.
func TestNothingWasDoneIsTrue(t *testing.T) {
	t.Parallel()
	for applied := range 3 {
		synctest.Test(t, func(t *testing.T) {
			lead, others := frailCluster(t, 3, 0, 1)
			depose := func() {
				time.Sleep(time.Second) // both followers get all entries
				others[0].StartElection(t.Context())
				time.Sleep(time.Second)
			}
			lead.encode = func() *fsm.Prepared {
				if applied == 0 {
					depose()
				}
				return &fsm.Prepared{Entries: [][]byte{[]byte("1"), []byte("2"), []byte("3")}}
			}
			lead.fsm.applying = func(entry string) {
				if entry == fmt.Sprint(applied) {
					depose()
				}
			}
			_, err := lead.Apply(t.Context(), fsm.KVS, nil)
			want := error(consensus.ErrLeadershipLost)
			if applied == 0 {
				want = wire.ErrNoLeader
			}
			if !errors.Is(err, want) {
				t.Errorf("after %d entries: %v", applied, err)
			}
		})
	}
}

// What we rely on in Raft: VerifyLeader sends heartbeats at once.
// Why: it counts servers without a vote, and answers that are older than the read.
func TestVerifyLeaderCountsOnlyNewAnswersOfVoters(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		nonVoters  int
		oldAnswers bool
	}{"a server without a vote answers": {nonVoters: 1}, "a voter has answered before the read": {oldAnswers: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, 3, c.nonVoters, 5)
				if c.oldAnswers {
					others[0].answers.shut()
					time.Sleep(200 * time.Millisecond)
				}
				others[0].requests.shut()
				others[1].requests.shut()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				verified := begin(func() error { return lead.VerifyLeader(ctx) })
				synctest.Wait()
				others[0].answers.open()
				if err := <-verified; err == nil {
					t.Error("the leadership counts as verified, although no voter has got a message since")
				}
				others[0].heal()
				if err := lead.VerifyLeader(t.Context()); err != nil {
					t.Errorf("with a majority: %v", err)
				}
			})
		})
	}
}

// Nobody writes, so the follower has all entries. It could not store its term, and would depose the leader when its disk works again.
func TestNoTransferToAnIdleServerWithABadDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 3, 0, 5)
		sick, term := others[0], lead.Raft().CurrentTerm()
		sick.disk.fail()
		expect.Eventually(t, "the disk check fails", func() bool { return sick.DiskFault() != nil })
		if err := lead.TransferLeadership(t.Context(), sick.cfg.NodeID); err == nil || !strings.Contains(err.Error(), errDisk.Error()) {
			t.Errorf("the transfer: %v", err)
		}
		sick.heal()
		time.Sleep(time.Second)
		if lead.Raft().CurrentTerm() != term {
			t.Error("there was an election")
		}
	})
}

// The caller of a write gives up before Raft has the entry. The leader must not decide about the next write without it.
func TestADecisionWaitsForAnAbandonedWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, _ := frailCluster(t, 1, 0, 1)
		lead.fsm.applying = func(string) { time.Sleep(time.Millisecond) }
		for i := range 20 {
			abandoned := fmt.Sprint("abandoned ", i)
			ctx, giveUp := context.WithCancel(t.Context())
			lead.encode = func() *fsm.Prepared {
				giveUp()
				return &fsm.Prepared{Entries: [][]byte{[]byte(abandoned)}}
			}
			lead.Apply(ctx, fsm.JoinToken, nil)
			seen := false
			lead.encode = func() *fsm.Prepared {
				seen = slices.Contains(lead.fsm.all(), abandoned)
				return &fsm.Prepared{Entries: [][]byte{[]byte("next")}}
			}
			if _, err := lead.Apply(t.Context(), fsm.JoinToken, nil); err != nil {
				t.Fatal(err)
			}
			if all := lead.fsm.all(); !seen && slices.Contains(all, abandoned) {
				t.Fatalf("the last entry was decided without %q: %q", abandoned, all)
			}
		}
	})
}

// A leader that loses its quorum while it tries to hand over has nothing left to do before it leaves.
func TestALeaderIsDeposedWhileItLeaves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 3, 0, 5)
		for _, follower := range others {
			follower.requests.shut()
		}
		if err := lead.Leave(t.Context()); err != nil || lead.IsLeader() {
			t.Errorf("leads: %v, error: %v", lead.IsLeader(), err)
		}
	})
}

// Raft refuses snapshots during its own transfer. TransferLeadership does not, even while it refuses writes.
func TestASnapshotDuringATransfer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 3, 0, 5)
		others[0].sends.shut() // the successor cannot ask for votes, and cannot store its term
		others[0].disk.shut()
		transfer := begin(func() error { return lead.TransferLeadership(t.Context(), others[0].cfg.NodeID) })
		expect.Eventually(t, "the successor stands", func() bool { return others[0].Stats()["state"] == "Candidate" })
		_, snapshot, err := lead.Snapshot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		snapshot.Close()
		if err := lead.Barrier(t.Context()); !errors.Is(err, wire.ErrNoLeader) || !lead.IsLeader() {
			t.Errorf("the transfer has ended before the snapshot: %v", err)
		}
		others[0].heal()
		<-transfer
	})
}

// Raft ends a restore with an entry, which it refuses if the server has stopped leading. The state is replaced by then.
//
// What we rely on in Raft: a restore that has stored its snapshot gives it to the state machine before it returns.
// Why: it can return ErrNotLeader after that, as if nothing was done.
func TestADeposedLeaderDoesNotDenyItsRestore(t *testing.T) {
	t.Parallel()
	for range 4 { // Raft chooses at random between the entry and the message that deposes it
		synctest.Test(t, func(t *testing.T) {
			lead, _ := frailCluster(t, 3, 0, 1)
			lead.fsm.restoring = func() {
				lead.nw.isolate(lead.server, true)
				go lead.StartElection(t.Context())
				time.Sleep(time.Millisecond)
			}
			if err := lead.restore(t, `["restored"]`); !errors.Is(err, consensus.ErrLeadershipLost) {
				t.Errorf("the state is %q, and the restore says: %v", lead.fsm.all(), err)
			}
		})
	}
}
