package consensus_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

func TestAnEntryForOneTermIsProposedInNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := leader(t, newNetwork(t).start("a", "", alone))
		current, _ := s.ReadyTerm()
		for term, want := range map[uint64]error{current: nil, current - 1: wire.ErrNoLeader} {
			s.encode = func() *fsm.Prepared { return &fsm.Prepared{Entries: [][]byte{[]byte("entry")}, Term: term} }
			if _, err := s.Apply(t.Context(), fsm.KVS, nil); !errors.Is(err, want) {
				t.Errorf("an entry for term %d in term %d: %v", term, current, err)
			}
		}
		if applied := s.fsm.all(); len(applied) != 1 {
			t.Errorf("applied: %q", applied)
		}
	})
}

// The proposals wait for Raft's main loop, which waits for the disk, while another server leads.
//
// What we rely on in Raft: it refuses the proposals that wait when it steps down.
// Why: a proposal cannot name its term, and a write with an ID must not enter the log in a later one.
func TestAWaitingProposalEndsWithItsTerm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old, others := frailCluster(t, 3, 0, 0)
		old.disk.shut()
		for range 200 {
			old.beginWrite(t, "waits")
		}
		next := frailLeader(t, others...)
		next.put(t, "second")
		old.heal()
		allHave(t, "second", old)
		time.Sleep(time.Second)
		if err := next.TransferLeadership(t.Context(), old.cfg.NodeID); err != nil {
			t.Fatal(err)
		}
		frailLeader(t, old).put(t, "third")
		if slices.Contains(old.fsm.all(), "waits") {
			t.Error("a proposal of the first term was applied")
		}
	})
}
