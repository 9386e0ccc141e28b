package state

import (
	"fmt"
	"iter"
	"slices"
	"strings"
)

// revision is the content of the store between two writes. A committed revision never changes, so readers need no lock. A write
// changes a draft: a new revision that shares all unchanged data with the last one.
type revision struct {
	indexes []*index // of all tables; see indexSchema.position
	keys    *keyTree

	draft *draft // nil once the revision is committed
}

// draft records how a revision differs from the committed one, so that the commit can wake the readers concerned.
type draft struct {
	base    *revision
	signals []*signal // of the data that the draft has replaced
	added   []addedKey
	silent  bool // the store has no readers yet, so signals and added stay empty
}

// addedKey is a key that an index did not have before.
type addedKey struct {
	index *indexSchema
	key   string
}

// index holds the rows of a table under the keys that an indexSchema gives them.
type index struct {
	rows  tree[*row]
	grown *signal // fires when a key is added. Revisions of the index share it until then
}

// row is an object in a table. All indexes of the table share it.
type row struct {
	obj     any
	changed signal // fires when the object is replaced or deleted
}

func emptyRevision() *revision {
	v := &revision{indexes: make([]*index, schema.indexCount), keys: &keyTree{changed: new(signal)}}
	for i := range v.indexes {
		v.indexes[i] = &index{grown: new(signal)}
	}
	return v
}

// newDraft returns a draft that has the content of v.
func (v *revision) newDraft() *revision {
	return &revision{indexes: slices.Clone(v.indexes), keys: v.keys, draft: &draft{base: v}}
}

// fireOnCommit records that the data for which s stands has been replaced.
func (d *draft) fireOnCommit(s *signal) {
	if !d.silent {
		d.signals = append(d.signals, s)
	}
}

// first returns the first row whose key begins with key, or nil. In a unique index of raw keys, the whole key must match.
func (v *revision) first(x *indexSchema, key string) *row {
	rows := v.indexes[x.position].rows
	if x.unique && x.argKey != nil {
		return rows.get(key)
	}
	for _, r := range rows.withPrefix(key) {
		return r
	}
	return nil
}

// rows returns the rows of an index as they are at the time of the call. Later changes of a draft do not affect the result.
func (v *revision) rows(x *indexSchema) tree[*row] {
	current := v.indexes[x.position]
	rows := current.rows
	if v.draft != nil && current != v.draft.base.indexes[x.position] {
		current.rows = rows.fork()
	}
	return rows
}

// objects returns the objects of a table that have these arguments in an index.
func (v *revision) objects(table, index string, args ...string) iter.Seq[any] {
	x := schema.index(table, index)
	rows, prefix := v.rows(x), x.keyOfArgs(args)
	return func(yield func(any) bool) {
		for _, r := range rows.withPrefix(prefix) {
			if !yield(r.obj) {
				return
			}
		}
	}
}

// writable returns the draft's own copy of an index.
func (v *revision) writable(x *indexSchema) *index {
	if shared := v.draft.base.indexes[x.position]; v.indexes[x.position] == shared {
		v.indexes[x.position] = &index{shared.rows.fork(), shared.grown}
	}
	return v.indexes[x.position]
}

// insert adds obj to a table, or replaces the object with the same primary key. A key of a unique index that belongs to another
// object is taken from that object.
func (v *revision) insert(table string, obj any) {
	indexes := schema.tables[table]
	id, r := indexes[0].keyOf(obj), &row{obj: obj}
	old := v.put(indexes[0], id, r)
	if old != nil {
		v.draft.fireOnCommit(&old.changed)
	}
	var buffer, oldBuffer [4]string
	for _, x := range indexes[1:] {
		keys := x.appendKeys(buffer[:0], obj, id)
		if old != nil {
			for _, key := range x.appendKeys(oldBuffer[:0], old.obj, id) {
				if _, stays := slices.BinarySearch(keys, key); !stays {
					v.writable(x).rows.remove(key)
				}
			}
		}
		for _, key := range keys {
			v.put(x, key, r)
		}
	}
}

// put adds a row to one index, and returns the row that had the key, or nil.
func (v *revision) put(x *indexSchema, key string, r *row) *row {
	own := v.writable(x)
	old := own.rows.put(key, r)
	if old == nil {
		v.recordAddition(x, key)
	}
	return old
}

// recordAddition makes the commit wake the readers that wait for a key to appear in an index.
func (v *revision) recordAddition(x *indexSchema, key string) {
	if v.draft.silent {
		return
	}
	if own := v.writable(x); own.grown == v.draft.base.indexes[x.position].grown {
		v.draft.fireOnCommit(own.grown)
		own.grown = new(signal)
	}
	v.draft.added = append(v.draft.added, addedKey{x, key})
}

// remove deletes the object that has the primary key of obj. That object must exist.
func (v *revision) remove(table string, obj any) {
	indexes := schema.tables[table]
	id := indexes[0].keyOf(obj)
	old := v.writable(indexes[0]).rows.remove(id)
	if old == nil {
		panic(fmt.Sprintf("state: the table %s has no object %q to delete", table, strings.ReplaceAll(id, endOfPart, " ")))
	}
	v.draft.fireOnCommit(&old.changed)
	var buffer [4]string
	for _, x := range indexes[1:] {
		for _, key := range x.appendKeys(buffer[:0], old.obj, id) {
			v.writable(x).rows.remove(key)
		}
	}
}
