// Package fsm is the state machine that Raft drives. It applies log entries to the state
// store, and writes and reads snapshots of it.
//
// The log and the snapshots have Consul's format, so that servers of Consul and of Lictor can form one cluster. That is
// format 2. All that is only for format 1, which commit 84fec28 wrote, is in format1.go.
//
// A server that meets an entry that it does not understand stops. If it skipped the entry,
// its state would differ from that of the other servers from then on. Only entries whose
// type has the bit mayIgnore can be skipped.
//
// The effect of an entry depends only on the entries before it, so all servers reach the
// same state. Entries do not contain the tokens of requests, because the log is a file.
package fsm

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/raft"

	"lictor/agent/server/state"
)

// FSM is the state machine. Raft calls Apply, ApplyBatch, Snapshot and Restore
// from one goroutine; State may be called from any.
type FSM struct {
	log   hclog.Logger
	state atomic.Pointer[state.Store]

	format atomic.Int32 // of the log that led to the state: 1, 2, or 0 if there is no log yet

	mu     sync.Mutex // held while the state changes; guards the fields below
	pieces pieces
	last   uint64 // index of the last entry
}

var _ raft.BatchingFSM = (*FSM)(nil)

// New returns a state machine with an empty store.
func New(log hclog.Logger) *FSM {
	f := &FSM{log: log}
	f.state.Store(state.New())
	f.pieces.restore(raftchunking.State{})
	return f
}

// State returns the current store. A restore replaces it by another one. A caller that
// keeps a store must therefore watch its AbandonCh.
func (f *FSM) State() *state.Store { return f.state.Load() }

// Apply applies one entry. The result is an error or nil, with these exceptions: a new
// session returns its ID, a transaction returns a *wire.TxnResponse, and operations with a
// condition return a bool that reports whether the condition held. Apply panics if this
// server does not understand the entry.
func (f *FSM) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch applies entries in order and returns their results, as Apply does. Each
// transaction is a write of its own. The entries between two transactions become visible
// to readers at once.
func (f *FSM) ApplyBatch(entries []*raft.Log) []any {
	f.mu.Lock()
	defer f.mu.Unlock()
	store := f.State()
	var w *state.Write
	defer func() {
		if w != nil {
			w.Abort()
		}
	}()
	commit := func() {
		if w != nil {
			w.Commit()
			w = nil
		}
	}
	results := make([]any, len(entries))
	for i, entry := range entries {
		f.last = entry.Index
		if entry.Type != raft.LogCommand {
			continue
		}
		data := entry.Data
		if isCheckpoint(entry.Extensions) {
			results[i] = entry.Index
			continue
		}
		if len(entry.Extensions) > 0 {
			var err error
			if data, err = f.pieces.join(entry); err != nil {
				f.halt(entry.Index, err)
			}
			if data == nil {
				results[i] = Incomplete{}
				continue
			}
		}
		cmd, err := open(data)
		if err != nil {
			f.halt(entry.Index, err)
		}
		if isFormat1(data) {
			f.BeginFormat1()
		} else {
			f.format.Store(2)
		}
		store.At(entry.AppendedAt)
		begun := time.Now()
		switch {
		case cmd.row == nil:
			f.passOver(entry.Index, MessageType(data[0]))
			continue
		case cmd.txn != nil:
			commit()
			results[i] = cmd.txn(store, entry.Index)
		default:
			if w == nil {
				w = store.Begin()
			}
			w.UseFormat1(isFormat1(data))
			results[i] = cmd.apply(w, entry.Index)
		}
		cmd.measure(begun)
	}
	commit()
	return results
}

// passOver logs that an entry has no effect here.
func (f *FSM) passOver(index uint64, t MessageType) {
	switch {
	case isPeering(t):
		f.log.Error("passed over a log entry about cluster peering, which this program does not have: if this cluster goes back to Consul, make the peering again there", "index", index)
	case t == featureGates:
		f.log.Debug("passed over a log entry about feature gates, which this program does not have", "index", index)
	default:
		f.log.Warn("passed over a log entry of a type that only newer servers know", "index", index, "type", uint8(t))
	}
}

// halt logs the error and panics with it. The state machine cannot apply the entry and must
// not skip it.
func (f *FSM) halt(index uint64, err error) {
	f.log.Error("cannot apply a log entry; this server stops rather than disagree with the others. "+
		"If they run a newer version, run that here too; if not, the log is damaged: "+
		"let this server join again with an empty data directory", "index", index, "error", err)
	panic(fmt.Errorf("fsm: log entry %d: %w", index, err))
}
