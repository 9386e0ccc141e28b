package consensus_test

import (
	"errors"
	"testing"
	"testing/synctest"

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
