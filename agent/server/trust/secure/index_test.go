package secure

import (
	"sync"
	"testing"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/rpc/wire"
)

// An answer has every change up to its index. Otherwise the agent's next query would wait for a change that is long past.
func TestPlanIsAsNewAsItsIndex(t *testing.T) {
	const lastIndex = 20_000
	s, d := state.New(), &Driver{cfg: Config{Certificates: &certificates.Issuer{}}}
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { // the plan changes at each odd index, and a statement is published at each even one
		for idx, planIndex := uint64(1), uint64(0); idx <= lastIndex; idx++ {
			w := s.Begin()
			if idx%2 == 1 {
				w.SecurePlanCAS(idx, &wire.SecurePlan{RaftIndex: wire.RaftIndex{ModifyIndex: planIndex}})
				planIndex = idx
			} else if err := w.ChangeMetadata(idx, state.NewestStatementChange(idx/2%2)); err != nil {
				t.Error(err)
			}
			w.Commit()
		}
	})
	for idx := uint64(0); idx < lastIndex && !t.Failed(); {
		var reply wire.SecurePlanReply
		var err error
		if idx, err = d.securePlan(s, nil, &wire.SecurePlanRequest{Member: &wire.MemberState{}}, &reply); err != nil {
			t.Fatal(err)
		}
		if reply.Plan != nil && reply.Plan.ModifyIndex+1 < idx {
			t.Fatalf("the answer at index %d has the plan of index %d", idx, reply.Plan.ModifyIndex)
		}
	}
}
