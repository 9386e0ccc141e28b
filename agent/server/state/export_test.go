package state

// Waits makes w as it is while its reader waits: its channels are closed by changes of what was read,
// and by nothing else.
func Waits(w WatchSet) {
	all, _ := w.register()
	w.exact, w.byPath = all, nil
}

// LastTombstone returns the highest index of all tombstones, or 0 if there are none.
func (s *Store) LastTombstone() (idx uint64) {
	return tombstones(s.read(nil)).below("").newest
}

// Waiting returns for how many different objects and prefixes somebody waits.
func (s *Store) Waiting() int {
	s.waiters.mu.Lock()
	defer s.waiters.mu.Unlock()
	return s.waiters.byPath.Len()
}

// TableNames returns the names of all tables of the schema.
func TableNames() (names []string) {
	for name := range schema().Tables {
		names = append(names, name)
	}
	return names
}
