// Package fsm is the state machine that Raft drives. It applies log entries to the state
// store, and writes and reads snapshots of it.
//
// The log and the snapshots have the format of the family's other programs, so that their servers and
// those of this program can form one cluster. Format 1, which only the first releases wrote, is read
// for good. It is written as long as a server of the cluster may not read the other one.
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

	format atomic.Int32 // 0, formatFirst or formatFamily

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

// Formats of the log that led to a state. A state without a log has none yet.
const (
	formatFirst  = 1
	formatFamily = 2
)

// Format1 reports whether the log has only entries of format 1. An entry in the family's format ends that for
// good.
func (f *FSM) Format1() bool { return f.format.Load() == formatFirst }

// BeginFormat1 makes a new cluster write its log in format 1. The leader calls it if a server cannot read format 2.
func (f *FSM) BeginFormat1() { f.format.CompareAndSwap(0, formatFirst) }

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
		if cmd.first {
			f.format.CompareAndSwap(0, formatFirst)
		} else if f.format.Load() != formatFamily {
			f.format.Store(formatFamily)
		}
		store.At(entry.AppendedAt)
		begun := time.Now()
		switch {
		case cmd.skip && unused(cmd.t):
			f.log.Error("passed over a log entry about cluster peering, which this program does not have: if this cluster goes back to Consul, make the peering again there", "index", entry.Index)
		case cmd.skip && cmd.t == featureGates:
			f.log.Debug("passed over a log entry about feature gates, which this program does not have", "index", entry.Index)
		case cmd.skip:
			f.log.Warn("passed over a log entry of a type that only newer servers know", "index", entry.Index, "type", uint8(cmd.t))
		case cmd.txn != nil:
			commit()
			results[i] = cmd.txn(store, entry.Index)
		default:
			if w == nil {
				w = store.Begin()
			}
			w.FirstFormat(cmd.first)
			results[i] = cmd.apply(w, entry.Index)
		}
		cmd.measure(begun)
	}
	commit()
	return results
}

// halt logs the error and panics with it. The state machine cannot apply the entry and must
// not skip it.
func (f *FSM) halt(index uint64, err error) {
	f.log.Error("cannot apply a log entry; this server stops rather than disagree with the others. "+
		"If they run a newer version, run that here too; if not, the log is damaged: "+
		"let this server join again with an empty data directory", "index", index, "error", err)
	panic(fmt.Errorf("fsm: log entry %d: %w", index, err))
}
