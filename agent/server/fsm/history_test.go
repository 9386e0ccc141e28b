package fsm_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func atOnce(context.Context) error { return nil }

// differentTables returns the tables whose digests differ.
func differentTables(t *testing.T, a, b *state.Snapshot) (tables []string) {
	t.Helper()
	ofA, errA := a.Digests(t.Context())
	ofB, errB := b.Digests(t.Context())
	if err := errors.Join(errA, errB); err != nil {
		t.Fatal(err)
	}
	for table := range ofA {
		if !bytes.Equal(ofA[table], ofB[table]) {
			tables = append(tables, table)
		}
	}
	return tables
}

func logOf(t *testing.T, requests ...randomRequest) (log []*raft.Log) {
	for i, r := range requests {
		data, err := fsm.EncodeFormat2(r.t, r.msg)
		if err != nil {
			t.Fatal(err)
		}
		log = append(log, &raft.Log{Index: uint64(i + 1), Type: raft.LogCommand, Data: data})
	}
	return log
}

// A server that restores snapshots on the way has the digests of one that applies each entry.
func TestSnapshotsDoNotChangeDigests(t *testing.T) {
	t.Parallel()
	check := func(name string, log []*raft.Log, every int) {
		all, restored := newFSM(t), newFSM(t)
		for i, e := range log {
			all.Apply(e)
			restored.Apply(e)
			if (i+1)%every != 0 {
				continue
			}
			load(t, restored, snapshotOf(t, restored))
			if tables := differentTables(t, all.State().Snapshot(), restored.State().Snapshot()); len(tables) > 0 {
				t.Errorf("%s, entry %d: %v differ after a restore", name, e.Index, tables)
				return
			}
		}
	}
	for _, name := range []string{"random", "acl", "acl-mesh", "single-wal", "old-1.10"} {
		log := capturedLog(t, name)
		check(name, log, len(log)/4)
	}
	check("both formats", logOfBothFormats(t, 400), 47)
	check("a node in another case", logOf(t,
		randomRequest{fsm.Register, wire.RegisterRequest{Node: "node", Service: &wire.NodeService{Service: "web"}}},
		randomRequest{fsm.Register, wire.RegisterRequest{Node: "NODE", Address: "10.0.0.1"}},
	), 1)
	check("the token of a query is deleted, and tokens with its secret and its accessor ID are created", logOf(t,
		randomRequest{fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "a", SecretID: "s"}}}},
		randomRequest{fsm.PreparedQuery, wire.PreparedQueryRequest{Op: "create", Query: wire.PreparedQuery{ID: "q", TokenAccessor: "a"}}},
		randomRequest{fsm.ACLTokenDelete, state.ACLTokenDeleteRequest{TokenIDs: []string{"a"}}},
		randomRequest{fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "b", SecretID: "s"}}}},
		randomRequest{fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "a", SecretID: "other"}}}},
	), 1)
}

// After a takeover, one server may have its state from a snapshot of Consul, and another one from the log.
func TestSnapshotsOfConsulHaveTheDigestsOfItsLog(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"single-wal", "acl-mesh", "old-1.10"} {
		replayed, restored := newFSM(t), newFSM(t)
		load(t, restored, capturedState(t, name+".snap"))
		last := restored.KeepStates()
		replayed.ApplyBatch(slices.DeleteFunc(capturedLog(t, name), func(e *raft.Log) bool { return e.Index > last }))
		if tables := differentTables(t, replayed.State().Snapshot(), restored.State().Snapshot()); len(tables) > 0 {
			t.Errorf("%s: %v differ", name, tables)
		}
	}
}

// StateAt gives the state after exactly one entry, wherever the batches end, and whether it is asked before or after that entry.
func TestStateAtAnIndexInsideABatch(t *testing.T) {
	t.Parallel()
	log := randomLog(t, 3, 30)
	reference := newFSM(t)
	reference.ApplyBatch(log[:9])
	for _, e := range log[9:] {
		reference.Apply(e)
		for _, askedFirst := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				f := newFSM(t)
				f.ApplyBatch(log[:10])
				if index := f.KeepStates(); index != 10 {
					t.Fatalf("the states are kept from %d on", index)
				}
				go func() {
					if askedFirst {
						time.Sleep(time.Second)
					}
					f.ApplyBatch(log[10:])
				}()
				synctest.Wait()
				kept, err := f.StateAt(t.Context(), e.Index, atOnce)
				if err != nil {
					t.Fatal(err)
				}
				if tables := differentTables(t, kept.Snapshot, reference.State().Snapshot()); len(tables) > 0 {
					t.Errorf("index %d: %v differ", e.Index, tables)
				}
				time.Sleep(time.Second)
			})
		}
	}
}

func TestStatesThatAreNotKept(t *testing.T) {
	t.Parallel()
	write := func(t *testing.T, f *fsm.FSM, from, to uint64) {
		for index := from; index <= to; index++ {
			f.Apply(&raft.Log{Index: index, Type: raft.LogConfiguration})
		}
	}
	for name, c := range map[string]struct {
		index   uint64
		between func(*testing.T, *fsm.FSM)
	}{
		"before the first kept one": {4, func(*testing.T, *fsm.FSM) {}},
		"after a restore":           {5, func(t *testing.T, f *fsm.FSM) { load(t, f, snapshotOf(t, f)) }},
		"asked for twice":           {5, func(t *testing.T, f *fsm.FSM) { f.StateAt(t.Context(), 5, atOnce) }},
		"after too many entries":    {3000, func(t *testing.T, f *fsm.FSM) { write(t, f, 6, 3000) }},
		"after too long a time":     {5, func(*testing.T, *fsm.FSM) { time.Sleep(time.Hour) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFSM(t)
			write(t, f, 1, 5)
			f.KeepStates()
			c.between(t, f)
			if _, err := f.StateAt(t.Context(), c.index, atOnce); !errors.Is(err, fsm.ErrStateNotKept) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
