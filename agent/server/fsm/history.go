package fsm

import (
	"context"
	"errors"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file lets servers compare their states at the same index while they go on applying entries. First, each server
// starts to keep its state after every entry (KeepStates), and reports the index at which it started. Every server can
// then return its state at the highest of these indexes (StateAt). Keeping a state copies no data.

// Limits for the memory that old states take if StateAt is not called.
const (
	maxKeptStates = 2048
	maxKeptTime   = time.Minute
)

// ErrStateNotKept means that the state at an index is not available. The caller may begin again with KeepStates.
var ErrStateNotKept = errors.New("the state at this index was not kept")

// KeptState is the state after the log entry with the index Index.
type KeptState struct {
	*state.Snapshot
	Store uint64 // see state.Store.ID
	Index uint64

	meshIsDraft bool
}

// currentState returns the state as it is now. The caller holds f.mu.
func (f *FSM) currentState() KeptState {
	store := f.State()
	return KeptState{Snapshot: store.Snapshot(), Store: store.ID(), Index: f.stateIndex, meshIsDraft: f.MeshIsDraft()}
}

// history holds the states since a call of KeepStates. FSM.mu guards it.
type history struct {
	states       []KeptState
	awaitedIndex uint64        // the index that StateAt waits for, or 0
	done         chan struct{} // closed when the history takes no more states
	closed       bool
}

// wants reports whether the state after the entry at index must be kept. Until StateAt is called, awaitedIndex is 0, and so
// every state is kept. After that, the states before the awaited one are skipped. h may be nil.
func (h *history) wants(index uint64) bool {
	if h == nil || h.closed {
		return false
	}
	return index >= h.awaitedIndex
}

// add keeps a state. It closes the history if that is full, or has reached the awaited index.
func (h *history) add(s KeptState) {
	h.states = append(h.states, s)
	reachedAwaited := h.awaitedIndex != 0 // wants has refused all earlier indexes
	if reachedAwaited || len(h.states) == maxKeptStates {
		h.close()
	}
}

func (h *history) close() {
	if !h.closed {
		h.closed = true
		close(h.done)
	}
}

// KeepStates keeps the present state and those that follow, for one call of StateAt. It returns the index of the present state,
// or 0 if that is not known. It drops the states of an earlier call.
func (f *FSM) KeepStates() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropHistoryLocked(f.history)
	h := &history{done: make(chan struct{})}
	h.add(f.currentState())
	f.history = h
	time.AfterFunc(maxKeptTime, func() { f.dropHistory(h) })
	return f.stateIndex
}

// StateAt returns the state after the entry at index, and drops the other kept states. It waits until that entry is applied,
// and then calls awaitReady, in which the caller can wait for a restore that this server has yet to receive. StateAt returns
// ErrStateNotKept if a snapshot was restored before awaitReady returned. It returns wire.ErrMeshDraft if the state has a draft of
// the mesh data: each server replaces its draft at another time, so the index says nothing about that data.
func (f *FSM) StateAt(ctx context.Context, index uint64, awaitReady func(context.Context) error) (KeptState, error) {
	h := f.endHistoryAt(index)
	if h == nil {
		return KeptState{}, ErrStateNotKept
	}
	defer f.dropHistory(h)
	select {
	case <-h.done:
	case <-ctx.Done():
		return KeptState{}, ctx.Err()
	}
	if err := awaitReady(ctx); err != nil {
		return KeptState{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	i := slices.IndexFunc(h.states, func(s KeptState) bool { return s.Index == index })
	switch {
	case i < 0:
		return KeptState{}, ErrStateNotKept
	case h.states[i].meshIsDraft:
		return KeptState{}, wire.ErrMeshDraft
	}
	return h.states[i], nil
}

// endHistoryAt makes the history end at index, and returns the history. It returns nil if there is no history, or if index is 0.
func (f *FSM) endHistoryAt(index uint64) *history {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.history
	if h == nil || index == 0 {
		return nil
	}
	h.awaitedIndex = index
	if f.stateIndex >= index {
		h.close()
	}
	return h
}

func (f *FSM) dropHistory(h *history) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dropHistoryLocked(h)
}

func (f *FSM) dropHistoryLocked(h *history) {
	if h == nil {
		return
	}
	h.close()
	h.states = nil
	if f.history == h {
		f.history = nil
	}
}
