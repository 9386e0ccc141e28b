package state

import (
	"iter"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// ConsulObject is an object that only the family's other programs use, such as an intention. This program keeps
// it, changes it as they do, and hands it back in snapshots.
type ConsulObject struct {
	Kind byte   // number of its records in a snapshot
	Key  string // unique among those of its kind
	// Body is what a snapshot has, without the indexes: a map, or the bytes of a protobuf message.
	Body any
	wire.RaftIndex
}

const tableConsul = "kept"

func keptSchema(unique func(string, memdb.Indexer) *memdb.IndexSchema, table func(string, ...*memdb.IndexSchema)) {
	table(tableConsul, unique(byID, indexer[*ConsulObject]{keyOf: func(k *ConsulObject) []byte { return key(string(k.Kind), k.Key) }}))
}

// ConsulObject returns the object of a kind with this key, or nil.
func (w *Write) ConsulObject(kind byte, id string) *ConsulObject {
	return get[ConsulObject](w.Txn, tableConsul, byID, string(kind), id)
}

// ConsulObjects returns all objects of a kind, ordered by key.
func (w *Write) ConsulObjects(kind byte) iter.Seq[*ConsulObject] {
	return list[ConsulObject](w.Txn, tableConsul, byPrefix, string(kind))
}

// PutConsulObject writes an object.
func (w *Write) PutConsulObject(idx uint64, kind byte, id string, body any) {
	n := &ConsulObject{Kind: kind, Key: id, Body: body}
	var created uint64
	if old := w.ConsulObject(kind, id); old != nil {
		created = old.CreateIndex
	}
	stamp(&n.RaftIndex, created, idx)
	w.insert(tableConsul, n)
	w.touchKept(idx, n)
}

func (w *Write) touchKept(idx uint64, k *ConsulObject) {
	w.touch(idx, tableConsul) // the scope of the table has its name
	if IsLost(k) {
		w.touch(idx, scopeStatus+wire.HealthCritical)
	}
}

// DeleteConsulObject removes an object, if there is one, and reports whether there was.
func (w *Write) DeleteConsulObject(idx uint64, kind byte, id string) bool {
	old := w.ConsulObject(kind, id)
	if old == nil {
		return false
	}
	w.remove(tableConsul, old)
	w.touchKept(idx, old)
	return true
}

// Counter returns an index that the family's other programs keep by name, or 0.
func (w *Write) Counter(name string) uint64 { return lastIndex(w.Txn, nil, name) }

// SetCounter sets an index that the family's other programs keep by name.
func (w *Write) SetCounter(name string, to uint64) {
	w.insert(tableIndex, &scope{Key: name, Index: to})
}

// ConsulObjects returns all objects of a kind, ordered by key, and the index of their last change.
func (s *Store) ConsulObjects(ws WatchSet, kind byte) (uint64, []*ConsulObject) {
	tx := s.read(ws)
	return lastIndex(tx, ws, tableConsul), collect(list[ConsulObject](tx, tableConsul, byPrefix, string(kind)))
}

// ConsulObjects returns all kept objects, ordered by kind and key.
func (s *Snapshot) ConsulObjects() iter.Seq[*ConsulObject] {
	return list[ConsulObject](s.tx, tableConsul, byID)
}

// Kept restores a kept object.
func (r *Restore) Kept(k *ConsulObject) error { return r.tx.Insert(tableConsul, k) }

// Text and Number return a field of the body of a kept object, or the zero value if it has another type.
func Text(o map[string]any, field string) string { s, _ := o[field].(string); return s }

func Number(o map[string]any, field string) uint64 {
	switch v := o[field].(type) {
	case uint64:
		return v
	case int64:
		return uint64(max(v, 0))
	}
	return 0
}
