package state

import (
	"fmt"
	"iter"
	"slices"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// table is the name of a table whose objects are of the type *T. The methods panic if the schema is wrong; nothing else can fail.
//
// A parameter index names a lookup index of go-memdb, while idx is a Raft index. A "scope" is a part of the state for which the Raft
// index of the last change is recorded. If the table as a whole is a scope, that scope has the table's name.
type table[T any] string

// get returns the first object in the index with these arguments, or nil.
func (t table[T]) get(tx *memdb.Txn, index string, args ...any) *T {
	return t.watch(tx, nil, index, args...)
}

// watch is like get, and adds the object to ws, whether it exists or not. The index must be unique.
func (t table[T]) watch(tx *memdb.Txn, ws WatchSet, index string, args ...any) *T {
	obj, ch := t.first(tx, index, args...)
	if obj == nil {
		ws.addPath(ch, string(t), index, args) // a missing object has no channel of its own, so it is watched by its key
		return nil
	}
	ws.Add(ch)
	return obj
}

// first is like get. It also returns the channel that go-memdb has for the object.
func (t table[T]) first(tx *memdb.Txn, index string, args ...any) (*T, <-chan struct{}) {
	ch, raw, err := tx.FirstWatch(string(t), index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: read %s by %s: %v", t, index, err))
	}
	obj, _ := raw.(*T)
	return obj, ch
}

// find is like watch, and also returns the Raft index for a blocking query: that of the object or, if there is none, of the table.
func (t table[T]) find(tx *memdb.Txn, ws WatchSet, index, arg string) (uint64, *T) {
	obj := t.watch(tx, ws, index, arg)
	if obj == nil {
		return lastIndex(tx, nil, string(t)), nil
	}
	return indexesOf(obj).ModifyIndex, obj
}

// list returns the objects in the index with these arguments, as they are at the time of
// the call. The loop over its result may change the store.
func (t table[T]) list(tx *memdb.Txn, index string, args ...any) iter.Seq[*T] {
	return t.watchList(tx, nil, index, args...)
}

// watchList is like list, and adds the result to ws. The index must be unique if there are arguments.
func (t table[T]) watchList(tx *memdb.Txn, ws WatchSet, index string, args ...any) iter.Seq[*T] {
	it := lookUp(tx, string(t), index, args...)
	if len(args) == 0 {
		ws.Add(it.WatchCh()) // without arguments, the channel covers exactly the whole index
	} else {
		ws.addPath(it.WatchCh(), string(t), index, args)
	}
	return func(yield func(*T) bool) {
		for raw := it.Next(); raw != nil; raw = it.Next() {
			if !yield(raw.(*T)) {
				return
			}
		}
	}
}

func lookUp(tx *memdb.Txn, table, index string, args ...any) memdb.ResultIterator {
	it, err := tx.Get(table, index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: read %s by %s: %v", table, index, err))
	}
	return it
}

// listOnNodes returns the objects on the nodes for which keep returns true. It is for tables whose primary keys begin with the node.
func (t table[T]) listOnNodes(tx *memdb.Txn, nodes []*wire.Node, keep func(*T) bool) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		for _, n := range nodes {
			for obj := range t.list(tx, byPrefix, fold(n.Node)) {
				if keep(obj) && !yield(obj) {
					return
				}
			}
		}
	}
}

// all returns the Raft index of the table and the objects that list finds. It adds a watch for the whole table to ws.
func (t table[T]) all(s *Store, ws WatchSet, index string, args ...any) (uint64, []*T) {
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
	if old != nil { // readers may wait for a key that only old has, such as its name
		w.changes = append(w.changes, change{string(t), old})
	}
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
