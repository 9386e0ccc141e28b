package state

import (
	"iter"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// Kept is an object that only the family's other programs use, such as an intention. This program keeps
// it, changes it as they do, and hands it back in snapshots.
type Kept struct {
	Kind byte   // number of its records in a snapshot
	Key  string // unique among those of its kind
	// Body is what a snapshot has, without the indexes: a map, or the bytes of a protobuf message.
	Body any
	wire.RaftIndex
}

const tableKept = "kept"

func keptSchema(unique func(string, memdb.Indexer) *memdb.IndexSchema, table func(string, ...*memdb.IndexSchema)) {
	table(tableKept, unique(byID, indexer[*Kept]{keyOf: func(k *Kept) []byte { return key(string(k.Kind), k.Key) }}))
}

// Kept returns the object of a kind with this key, or nil.
func (w *Write) Kept(kind byte, id string) *Kept {
	return get[Kept](w.Txn, tableKept, byID, string(kind), id)
}

// AllKept returns all objects of a kind, ordered by key.
func (w *Write) AllKept(kind byte) iter.Seq[*Kept] {
	return list[Kept](w.Txn, tableKept, byPrefix, string(kind))
}

// Keep writes an object.
func (w *Write) Keep(idx uint64, kind byte, id string, body any) {
	n := &Kept{Kind: kind, Key: id, Body: body}
	var created uint64
	if old := w.Kept(kind, id); old != nil {
		created = old.CreateIndex
	}
	stamp(&n.RaftIndex, created, idx)
	w.insert(tableKept, n)
	w.touchKept(idx, n)
}

func (w *Write) touchKept(idx uint64, k *Kept) {
	w.touch(idx, tableKept) // the scope of the table has its name
	if IsLost(k) {
		w.touch(idx, scopeStatus+wire.HealthCritical)
	}
}

// Drop removes an object, if there is one, and reports whether there was.
func (w *Write) Drop(idx uint64, kind byte, id string) bool {
	old := w.Kept(kind, id)
	if old == nil {
		return false
	}
	w.remove(tableKept, old)
	w.touchKept(idx, old)
	return true
}

// Counter returns an index that the family's other programs keep by name, or 0.
func (w *Write) Counter(name string) uint64 { return lastIndex(w.Txn, nil, name) }

// SetCounter sets an index that the family's other programs keep by name.
func (w *Write) SetCounter(name string, to uint64) {
	w.insert(tableIndex, &scope{Key: name, Index: to})
}

// Kept returns all objects of a kind, ordered by key, and the index of their last change.
func (s *Store) Kept(ws WatchSet, kind byte) (uint64, []*Kept) {
	tx := s.read(ws)
	return lastIndex(tx, ws, tableKept), collect(list[Kept](tx, tableKept, byPrefix, string(kind)))
}

// Kept returns all kept objects, ordered by kind and key.
func (s *Snapshot) Kept() iter.Seq[*Kept] { return list[Kept](s.tx, tableKept, byID) }

// Kept restores a kept object.
func (r *Restore) Kept(k *Kept) error { return r.tx.Insert(tableKept, k) }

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
