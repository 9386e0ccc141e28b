package state

import "lictor/rpc/wire"

// The tests run most operations as writes of their own.

func (s *Store) EnsureRegistration(idx uint64, r *wire.RegisterRequest) error {
	return s.Write(func(w *Write) error { return w.EnsureRegistration(idx, r) })
}

func (s *Store) SessionCreate(idx uint64, sess *wire.Session) error {
	return s.Write(func(w *Write) error { return w.SessionCreate(idx, sess) })
}

func (s *Store) PreparedQueryCreate(idx uint64, q *wire.PreparedQuery) error {
	return s.Write(func(w *Write) error { return w.PreparedQueryCreate(idx, q) })
}

func (s *Store) PreparedQueryUpdate(idx uint64, q *wire.PreparedQuery) error {
	return s.Write(func(w *Write) error { return w.PreparedQueryUpdate(idx, q) })
}

func (s *Store) PreparedQueryDelete(idx uint64, id string) error {
	return s.Write(func(w *Write) error { return w.PreparedQueryDelete(idx, id) })
}

func (s *Store) do(op func(*Write)) error { return s.Write(func(w *Write) error { op(w); return nil }) }

func (s *Store) DeleteNode(idx uint64, node string) error { return s.DeleteService(idx, node, "") }

func (s *Store) DeleteService(idx uint64, node, id string) error {
	return s.do(func(w *Write) { w.Deregister(idx, &wire.DeregisterRequest{Node: node, ServiceID: id}) })
}

func (s *Store) DeleteCheck(idx uint64, node, id string) error {
	return s.do(func(w *Write) { w.Deregister(idx, &wire.DeregisterRequest{Node: node, CheckID: id}) })
}

func (s *Store) SessionDestroy(idx uint64, id string) error {
	return s.do(func(w *Write) { w.SessionDestroy(idx, id) })
}

func (s *Store) ReapTombstones(idx, upTo uint64) error {
	return s.do(func(w *Write) { w.ReapTombstones(idx, upTo) })
}

func (s *Store) CoordinateBatchUpdate(idx uint64, updates []*wire.Coordinate) error {
	return s.do(func(w *Write) { w.CoordinateBatchUpdate(idx, updates) })
}

func (s *Store) AutopilotSetConfig(idx uint64, c *wire.AutopilotConfig) error {
	return s.do(func(w *Write) { w.AutopilotSetConfig(idx, *c, false) })
}

func (s *Store) AutopilotCASConfig(idx, cidx uint64, c *wire.AutopilotConfig) (done bool, err error) {
	n := *c
	n.ModifyIndex = cidx
	err = s.do(func(w *Write) { done = w.AutopilotSetConfig(idx, n, true) })
	return done, err
}

func (s *Store) kvs(idx uint64, op wire.KVOp, e *wire.DirEntry) (done bool, err error) {
	err = s.Write(func(w *Write) error { done, err = w.KVS(idx, op, e); return err })
	return done, err
}

func errorOf(_ bool, err error) error { return err }

func (s *Store) KVSSet(idx uint64, e *wire.DirEntry) error { return errorOf(s.kvs(idx, wire.KVSet, e)) }
func (s *Store) KVSSetCAS(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.kvs(idx, wire.KVCAS, e)
}
func (s *Store) KVSLock(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.kvs(idx, wire.KVLock, e)
}
func (s *Store) KVSUnlock(idx uint64, e *wire.DirEntry) (bool, error) {
	return s.kvs(idx, wire.KVUnlock, e)
}

func (s *Store) KVSDelete(idx uint64, key string) error {
	return errorOf(s.kvs(idx, wire.KVDelete, &wire.DirEntry{Key: key}))
}

func (s *Store) KVSDeleteTree(idx uint64, prefix string) error {
	return errorOf(s.kvs(idx, wire.KVDeleteTree, &wire.DirEntry{Key: prefix}))
}

func (s *Store) KVSDeleteCAS(idx, cidx uint64, key string) (bool, error) {
	return s.kvs(idx, wire.KVDeleteCAS, &wire.DirEntry{Key: key, RaftIndex: wire.RaftIndex{ModifyIndex: cidx}})
}
