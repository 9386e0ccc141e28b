package state

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// What only Lictor knows (join tokens, revocations and the like) is system metadata in the log and in snapshots: a text under
// a key. Consul's servers store it, and hand it back. The key is "lictor/KIND/ID", and the text is JSON. In the store, each
// kind has a table, apart from the notes.

// LictorPrefix begins the keys of Lictor's system metadata.
const LictorPrefix = "lictor/"

// metadataKind says how the objects of a table become system metadata.
type metadataKind struct {
	table string
	// id returns the last part of the key of an object. It is the beginning of the object's key in the table, unless oneID is set.
	id    func(obj any) string
	oneID bool // all objects have the same id
	many  bool // the text is a list of all objects with the id; otherwise it is one object
	// decode returns the objects in a text.
	decode func(text []byte) ([]any, error)
}

// eachAlone is the kind of a table whose objects are stored one by one.
func eachAlone[T any](t table[T], id func(*T) string) metadataKind {
	return metadataKind{table: string(t), id: func(obj any) string { return id(obj.(*T)) }, decode: func(text []byte) ([]any, error) {
		obj := new(T)
		return []any{obj}, json.Unmarshal(text, obj)
	}}
}

// inLists is the kind of a table whose objects are stored together if they have the same id.
func inLists[T any](t table[T], id func(*T) string) metadataKind {
	k := eachAlone(t, id)
	k.many = true
	k.decode = func(text []byte) (objects []any, err error) {
		var list []T
		err = json.Unmarshal(text, &list)
		for i := range list {
			objects = append(objects, &list[i])
		}
		return objects, err
	}
	return k
}

func (k metadataKind) underOneID() metadataKind {
	k.oneID = true
	return k
}

var metadataKinds = map[string]metadataKind{
	"join-token": eachAlone(tableJoinTokens, func(t *wire.JoinToken) string { return t.ID }),
	"revocation": eachAlone(tableRevocations, func(r *wire.Revocation) string { return fold(r.Node) }),
	"area":       eachAlone(tableAreas, func(a *wire.Area) string { return a.ID }),
	"secure":     eachAlone(tableSecurePlan, func(*wire.SecurePlan) string { return "plan" }).underOneID(),
	// The CA certificates are replaced together: exactly one of them is active at any time.
	"ca": inLists(tableCARoots, func(*wire.CARoot) string { return "roots" }).underOneID(),
	// Many tokens are used within an hour. Those with the same beginning are written together.
	"token-uses": inLists(tableUses, func(u *ACLTokenUse) string { return usesBucket(u.AccessorID) }),
}

// kindOf returns the kind of a key and its last part. ok is false if the key does not stand for objects in a table.
func kindOf(key string) (kind metadataKind, id string, ok bool) {
	rest, lictors := strings.CutPrefix(key, LictorPrefix)
	name, id, _ := strings.Cut(rest, "/")
	kind, ok = metadataKinds[name]
	return kind, id, ok && lictors
}

// grouped returns the objects that a lookup finds, by their id.
func (k metadataKind) grouped(tx *memdb.Txn, index string, args ...any) map[string][]any {
	it, out := lookUp(tx, k.table, index, args...), map[string][]any{}
	for obj := it.Next(); obj != nil; obj = it.Next() {
		id := k.id(obj)
		out[id] = append(out[id], obj)
	}
	return out
}

// objects returns those with an id.
func (k metadataKind) objects(tx *memdb.Txn, id string) []any {
	if k.oneID {
		return k.grouped(tx, byID)[id]
	}
	return k.grouped(tx, byPrefix, id)[id]
}

// encode returns the text for the objects with one id, or nil if there are none.
func (k metadataKind) encode(objects []any) ([]byte, error) {
	switch {
	case len(objects) == 0:
		return nil, nil
	case k.many:
		return json.Marshal(objects)
	}
	return json.Marshal(objects[0])
}

// decodeAt decodes the objects in text, and gives them the indexes in at. A CA certificate keeps its own CreateIndex.
func (k metadataKind) decodeAt(text []byte, at wire.RaftIndex) ([]any, error) {
	objects, err := k.decode(text)
	if err != nil {
		return nil, err
	}
	for _, obj := range objects {
		if root, ok := obj.(*wire.CARoot); ok {
			at.CreateIndex = cmp.Or(root.CreateIndex, at.ModifyIndex)
		}
		*obj.(indexed).Indexes() = at
	}
	return objects, nil
}

// MetadataChange is a change of the system metadata: the new value of a key, or nil if it is deleted.
type MetadataChange struct {
	Key   string
	Value []byte
}

// MetadataChanges returns what the operations of w have changed as system metadata, in the order of the first
// change of each key. If they have changed anything else, it returns an error.
//
// The leader runs an operation, takes its changes, and aborts it. Only the result is written to the log, so
// that Consul's servers, which cannot decide about the operation, have the same data.
func (w *Write) MetadataChanges() ([]MetadataChange, error) {
	names := map[string]string{} // by table
	for name, kind := range metadataKinds {
		names[kind.table] = name
	}
	var out []MetadataChange
	for _, c := range w.changes {
		name, ok := names[c.table]
		if !ok {
			return nil, fmt.Errorf("a change of %s cannot be stored as metadata", c.table)
		}
		kind := metadataKinds[name]
		k := LictorPrefix + name + "/" + kind.id(c.obj)
		if slices.ContainsFunc(out, func(o MetadataChange) bool { return o.Key == k }) {
			continue
		}
		value, err := kind.encode(kind.objects(w.Txn, kind.id(c.obj)))
		if err != nil {
			return nil, err
		}
		out = append(out, MetadataChange{k, value})
	}
	return out, nil
}

// ChangeMetadata applies a change of the system metadata: to the objects that its key stands for, or else to Consul's objects.
func (w *Write) ChangeMetadata(idx uint64, c MetadataChange) error {
	kind, id, ok := kindOf(c.Key)
	if !ok {
		if c.Value == nil {
			w.DeleteConsulObject(idx, KindMetadata, c.Key)
		} else {
			w.PutConsulObject(idx, KindMetadata, c.Key, map[string]any{"Key": c.Key, "Value": string(c.Value)})
		}
		return nil
	}
	var at wire.RaftIndex
	for i, old := range kind.objects(w.Txn, id) {
		if w.remove(kind.table, old); i == 0 {
			at = *old.(indexed).Indexes()
		}
	}
	if kind.table != string(tableUses) { // which has no scope
		w.touch(idx, kind.table)
	}
	if c.Value == nil {
		return nil
	}
	stamp(&at, at.CreateIndex, idx)
	objects, err := kind.decodeAt(c.Value, at)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		w.insert(kind.table, obj)
	}
	if kind.table == scopeCARoots {
		w.dropConsulCA(idx)
	}
	return nil
}

// Metadata is an entry of the system metadata, as the log and the snapshots have it.
type Metadata struct {
	CreateIndex, ModifyIndex uint64
	Key, Value               string
}

// Metadata returns the system metadata that stands for the objects in the tables, ordered by key.
func (s *Snapshot) Metadata() ([]*Metadata, error) {
	var out []*Metadata
	for _, name := range slices.Sorted(maps.Keys(metadataKinds)) {
		kind := metadataKinds[name]
		groups := kind.grouped(s.tx, byID)
		for _, id := range slices.Sorted(maps.Keys(groups)) {
			text, err := kind.encode(groups[id])
			if err != nil {
				return nil, err
			}
			at := groups[id][0].(indexed).Indexes() // format 1 has stored some objects without an index
			out = append(out, &Metadata{max(at.CreateIndex, 1), max(at.ModifyIndex, 1), LictorPrefix + name + "/" + id, string(text)})
		}
	}
	return out, nil
}

// Objects returns the objects that m stands for, as Restore.Put takes them.
func (m *Metadata) Objects() ([]any, error) {
	at := wire.RaftIndex{CreateIndex: m.CreateIndex, ModifyIndex: m.ModifyIndex}
	kind, _, ok := kindOf(m.Key)
	if !ok {
		return []any{NewMetadata(m.Key, m.Value, at)}, nil
	}
	if m.Value == "" {
		return nil, errors.New("metadata without a value")
	}
	return kind.decodeAt([]byte(m.Value), at)
}
