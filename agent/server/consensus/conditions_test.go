package consensus_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// heldMachine applies entries only while no test holds it.
type heldMachine struct {
	*fsm.FSM
	free chan struct{}
}

func (m heldMachine) ApplyBatch(entries []*raft.Log) []any {
	m.free <- <-m.free
	return m.FSM.ApplyBatch(entries)
}

// The leader evaluates a condition on the catalog, so it must know all earlier writes, also those whose callers have given up.
func TestAConditionSeesTheWritesBeforeIt(t *testing.T) {
	t.Parallel()
	onCheck := func(verb, output string, index uint64) *wire.TxnRequest {
		c := wire.HealthCheck{Node: "n", CheckID: "c", Output: output, RaftIndex: wire.RaftIndex{ModifyIndex: index}}
		return &wire.TxnRequest{Ops: []*wire.TxnOp{{Check: &wire.TxnCheckOp{Verb: verb, Check: c}}}}
	}
	register := func(output string) *wire.RegisterRequest {
		return &wire.RegisterRequest{Node: "n", Address: "10.0.0.1", Check: &wire.HealthCheck{CheckID: "c", Output: output}}
	}
	for name, earlier := range map[string]func(index uint64) (fsm.MessageType, any){
		"register": func(uint64) (fsm.MessageType, any) { return fsm.Register, register("earlier") },
		"deregister": func(uint64) (fsm.MessageType, any) {
			return fsm.Deregister, wire.DeregisterRequest{Node: "n", CheckID: "c"}
		},
		"set": func(uint64) (fsm.MessageType, any) { return fsm.Txn, *onCheck(wire.VerbSet, "earlier", 0) },
		"cas": func(i uint64) (fsm.MessageType, any) {
			return fsm.Txn, &fsm.Identified{Request: onCheck(wire.VerbCAS, "earlier", i)}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := heldMachine{fsm.New(hclog.NewNullLogger()), make(chan struct{}, 1)}
			m.free <- struct{}{}
			s := leader(t, newNetwork(t).start("a", "", func(c *consensus.Config) { c.Bootstrap.Alone, c.FSM, c.Encode = true, m, m.Encode }))
			if _, err := s.Apply(t.Context(), fsm.Register, register("first")); err != nil {
				t.Fatal(err)
			}
			index := m.State().ChecksWithID("n", "c")[0].ModifyIndex

			<-m.free
			ctx, giveUp := context.WithCancel(t.Context())
			typ, req := earlier(index)
			go s.Apply(ctx, typ, req)
			synctest.Wait()
			giveUp()
			synctest.Wait()
			done := make(chan struct{})
			go func() {
				defer close(done)
				result, err := s.Apply(t.Context(), fsm.Txn, onCheck(wire.VerbCAS, "later", index))
				if err != nil || len(result.(*wire.TxnResponse).Errors) == 0 {
					t.Errorf("cas with the index from before %s: %+v, %v", name, result, err)
				}
			}()
			synctest.Wait()
			m.free <- struct{}{}
			<-done
		})
	}
}
