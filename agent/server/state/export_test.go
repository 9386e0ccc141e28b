package state

// Waits makes w as it is while its reader waits: its channels are closed by changes of what was read,
// and by nothing else.
func Waits(w WatchSet) {
	all, _ := w.register()
	w.exact, w.byPath = all, nil
}

// LastTombstone returns the highest index of all tombstones, or 0 if there are none.
func (s *Store) LastTombstone() (idx uint64) {
	return tombstones(s.read(nil)).maxIndexWithPrefix("")
}

// Waiting returns for how many different objects and prefixes somebody waits.
func (s *Store) Waiting() int {
	s.waiters.mu.Lock()
	defer s.waiters.mu.Unlock()
	return s.waiters.byPath.Len()
}

// TombstoneDepth returns how many tombstones a read looks at, at most.
func (s *Store) TombstoneDepth() int {
	var depth func(*tombstone) int
	depth = func(t *tombstone) int {
		if t == nil {
			return 0
		}
		return 1 + max(depth(t.left), depth(t.right))
	}
	return depth(tombstones(s.read(nil)))
}

// TableNames returns the names of all tables of the schema.
func TableNames() (names []string) {
	for name := range schema().Tables {
		names = append(names, name)
	}
	return names
}
