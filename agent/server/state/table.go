package state

import (
	"iter"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// table is the name of a table whose objects are of the type *T. The methods panic if the schema is wrong; nothing else can fail.
//
// A parameter index names an index of the table, while idx is a Raft index. A "scope" is a part of the state for which the Raft
// index of the last change is recorded. If the table as a whole is a scope, that scope has the table's name.
type table[T any] string

// get returns the first object in the index with these arguments, or nil.
func (t table[T]) get(tx *revision, index string, args ...string) *T {
	return t.watch(tx, nil, index, args...)
}

// watch is like get, and adds the object to ws, whether it exists or not. The index must be unique, and args must be a whole key.
func (t table[T]) watch(tx *revision, ws WatchSet, index string, args ...string) *T {
	x := schema.index(string(t), index)
	key := x.keyOfArgs(args)
	r := tx.first(x, key)
	if r == nil {
		ws.addMissing(tx, x, key)
		return nil
	}
	ws.addRow(r)
	return r.obj.(*T)
}

// find is like watch, and also returns the Raft index for a blocking query: that of the object or, if there is none, of the table.
func (t table[T]) find(tx *revision, ws WatchSet, index, arg string) (uint64, *T) {
	obj := t.watch(tx, ws, index, arg)
	if obj == nil {
		return lastIndex(tx, nil, string(t)), nil
	}
	return indexesOf(obj).ModifyIndex, obj
}

// list returns the objects in the index with these arguments, as they are at the time of
// the call. The loop over its result may change the store.
func (t table[T]) list(tx *revision, index string, args ...string) iter.Seq[*T] {
	return t.watchList(tx, nil, index, args...)
}

// watchList is like list, and adds the result to ws, as far as the caller iterates over it. The index must be unique if
// there are arguments.
func (t table[T]) watchList(tx *revision, ws WatchSet, index string, args ...string) iter.Seq[*T] {
	x := schema.index(string(t), index)
	rows, prefix := tx.rows(x), x.keyOfArgs(args)
	ws.addPrefix(tx, x, prefix)
	return func(yield func(*T) bool) {
		for _, r := range rows.withPrefix(prefix) {
			ws.addRow(r)
			if !yield(r.obj.(*T)) {
				return
			}
		}
	}
}

// count returns the number of objects that list would return, without visiting them.
func (t table[T]) count(tx *revision, index string, args ...string) int {
	x := schema.index(string(t), index)
	return tx.rows(x).summarize(x.keyOfArgs(args), func(*row) uint64 { return 0 }).count
}

// listOnNodes returns those objects of list that are on the nodes, by visiting all objects of these nodes. It is for tables
// whose primary keys begin with the node.
func (t table[T]) listOnNodes(tx *revision, nodes iter.Seq[*wire.Node], index string, args ...string) iter.Seq[*T] {
	x := schema.index(string(t), index)
	prefix := x.keyOfArgs(args)
	return func(yield func(*T) bool) {
		for n := range nodes {
			for obj := range t.list(tx, byID, fold(n.Node)) {
				if (prefix == "" || strings.HasPrefix(x.keyOf(obj), prefix)) && !yield(obj) {
					return
				}
			}
		}
	}
}

// firstOf returns the first object of a list, or nil.
func firstOf[T any](seq iter.Seq[*T]) *T {
	for obj := range seq {
		return obj
	}
	return nil
}

// all returns the Raft index of the table and the objects that list finds. It adds a watch for the whole table to ws.
func (t table[T]) all(s *Store, ws WatchSet, index string, args ...string) (uint64, []*T) {
	tx := s.read(ws)
	return lastIndex(tx, ws, string(t)), collect(t.list(tx, index, args...))
}

// collect is like slices.Collect, but never returns nil.
func collect[T any](seq iter.Seq[*T]) []*T { return slices.AppendSeq([]*T{}, seq) }

// insert and remove are the plain forms of put and delete: they set neither the object's Raft indexes nor the table's.
func (t table[T]) insert(w *Write, obj *T) { w.insert(string(t), obj) }
func (t table[T]) remove(w *Write, obj *T) { w.remove(string(t), obj) }

// put writes obj with the log entry at idx. It replaces old, which is nil for a new object.
func (t table[T]) put(w *Write, idx uint64, old, obj *T) {
	setRaftIndexes(indexesOf(obj), indexesOf(old).CreateIndex, idx)
	t.insert(w, obj)
	w.touch(idx, string(t))
}

// delete deletes obj with the log entry at idx. It does nothing if obj is nil.
func (t table[T]) delete(w *Write, idx uint64, obj *T) {
	if obj != nil {
		t.remove(w, obj)
		w.touch(idx, string(t))
	}
}

// indexed is an object that embeds wire.RaftIndex.
type indexed interface{ Indexes() *wire.RaftIndex }

// indexesOf returns the Raft indexes of an indexed object. They are 0 if obj is nil.
func indexesOf[T any](obj *T) *wire.RaftIndex {
	if obj == nil {
		return &wire.RaftIndex{}
	}
	return any(obj).(indexed).Indexes()
}

// setRaftIndexes sets the indexes of an object that is written at idx. createIndex is the CreateIndex of
// the object that it replaces, or 0 if there is none.
func setRaftIndexes(indexes *wire.RaftIndex, createIndex, idx uint64) {
	if createIndex == 0 {
		createIndex = idx
	}
	indexes.CreateIndex, indexes.ModifyIndex = createIndex, idx
}
