package simulation

import (
	"sync"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
)

// invariants checks two rules of Raft where the servers write. A server that breaks one does harm only if more faults follow, so
// these checks find a cause long before the applied log would find its effect.
type invariants struct {
	violation func(format string, args ...any)

	mu      sync.Mutex         // guards the fields below
	terms   map[*server]uint64 // the last that each has stored
	entries map[entryID]uint64 // the hash of each entry that any server has stored
}

type entryID struct{ index, term uint64 }

func newInvariants(violation func(string, ...any)) *invariants {
	return &invariants{violation: violation, terms: map[*server]uint64{}, entries: map[entryID]uint64{}}
}

// storedTerm checks that a term never falls. The server could vote twice, or follow a leader that has been replaced.
func (v *invariants) storedTerm(s *server, term uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if term < v.terms[s] {
		v.violation("the term of %s has gone back from %d to %d", s.id, v.terms[s], term)
	}
	v.terms[s] = term
}

// storedEntry checks that an index and a term name one entry. Raft compares nothing else.
func (v *invariants) storedEntry(s *server, e *raft.Log) {
	v.mu.Lock()
	defer v.mu.Unlock()
	id, hash := entryID{e.Index, e.Term}, hashEntry(0, e)
	if other, known := v.entries[id]; known && other != hash {
		v.violation("%s has stored another entry with index %d and term %d than a server before", s.id, e.Index, e.Term)
	}
	v.entries[id] = hash
}

// watchedStore shows the invariants what a process has stored.
type watchedStore struct {
	storage.Store
	process    *process
	invariants *invariants
}

func (s watchedStore) StoreLogs(entries []*raft.Log) error {
	if err := s.Store.StoreLogs(entries); err != nil || !s.process.alive() {
		return err
	}
	for _, e := range entries {
		s.invariants.storedEntry(s.process.server, e)
	}
	return nil
}

func (s watchedStore) SetUint64(key []byte, value uint64) error {
	err := s.Store.SetUint64(key, value)
	if err == nil && s.process.alive() && string(key) == "CurrentTerm" {
		s.invariants.storedTerm(s.process.server, value)
	}
	return err
}
