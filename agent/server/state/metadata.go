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

// The data that only Lictor has (join tokens, revocations and the like) is stored in the log and in snapshots as system
// metadata: a string under a key. Consul servers keep such metadata without interpreting it. The key is
// "lictor/KIND/ID", and the value is JSON. In the store, each kind in metadataKinds has a table of its own. All other keys
// stay plain metadata (see notes.go).
//
// For example, "lictor/join-token/abc" holds the one join token with the ID "abc", and "lictor/ca/roots" holds a list of all CA
// certificates.

// LictorPrefix begins the keys of Lictor's system metadata.
const LictorPrefix = "lictor/"

// metadataKind says how the objects of a table become system metadata.
type metadataKind struct {
	table string
	// id returns the ID in an object's metadata key "lictor/KIND/ID".
	id func(obj any) string
	// oneID means that id returns a constant, so one key holds the whole table. Otherwise the primary key of each object begins with
	// its id, and a prefix lookup finds the objects of a key.
	oneID  bool
	isList bool // the JSON value is a list of all objects with the id; otherwise it is one object
	// decode returns the objects in a JSON value.
	decode func(text []byte) ([]any, error)
}

// storedSingly is the kind of a table whose objects are stored one by one.
func storedSingly[T any](t table[T], id func(*T) string) metadataKind {
	return metadataKind{table: string(t), id: func(obj any) string { return id(obj.(*T)) }, decode: func(text []byte) ([]any, error) {
		obj := new(T)
		return []any{obj}, json.Unmarshal(text, obj)
	}}
}

// storedInLists is the kind of a table whose objects are stored together if they have the same id.
func storedInLists[T any](t table[T], id func(*T) string) metadataKind {
	k := storedSingly(t, id)
	k.isList = true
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

// underOneID marks a kind whose id is a constant, which is not a part of the primary keys in its table.
func (k metadataKind) underOneID() metadataKind {
	k.oneID = true
	return k
}

// metadataKinds has each kind under its name, which is KIND in the key "lictor/KIND/ID".
var metadataKinds = map[string]metadataKind{
	"join-token": storedSingly(tableJoinTokens, func(t *wire.JoinToken) string { return t.ID }),
	"revocation": storedSingly(tableRevocations, func(r *wire.Revocation) string { return fold(r.Node) }),
	"area":       storedSingly(tableAreas, func(a *wire.Area) string { return a.ID }),
	"secure":     storedSingly(tableSecurePlan, func(*wire.SecurePlan) string { return "plan" }).underOneID(),
	// The CA certificates are replaced together: exactly one of them is active at any time.
	"ca": storedInLists(tableCARoots, func(*wire.CARoot) string { return "roots" }).underOneID(),
	// Many tokens are used within an hour. The uses of tokens whose accessor IDs share a prefix are written together.
	"token-uses": storedInLists(tableUses, func(u *ACLTokenUse) string { return usesBucket(u.AccessorID) }),
}

// kindOf returns the kind of a key and its last part. ok is false if the key does not stand for objects in a table.
func kindOf(key string) (kind metadataKind, id string, ok bool) {
	rest, isLictorKey := strings.CutPrefix(key, LictorPrefix)
	name, id, _ := strings.Cut(rest, "/")
	kind, ok = metadataKinds[name]
	return kind, id, ok && isLictorKey
}

// grouped looks up args in an index of the table, and groups the objects that it finds by their id.
func (k metadataKind) grouped(tx *memdb.Txn, index string, args ...any) map[string][]any {
	it, out := lookUp(tx, k.table, index, args...), map[string][]any{}
	for obj := it.Next(); obj != nil; obj = it.Next() {
		id := k.id(obj)
		out[id] = append(out[id], obj)
	}
	return out
}

// objects returns the objects that are stored under an id.
func (k metadataKind) objects(tx *memdb.Txn, id string) []any {
	if k.oneID {
		return k.grouped(tx, byID)[id]
	}
	return k.grouped(tx, byPrefix, id)[id] // the prefix may also find objects with a longer id
}

// encode returns the text for the objects with one id, or nil if there are none.
func (k metadataKind) encode(objects []any) ([]byte, error) {
	switch {
	case len(objects) == 0:
		return nil, nil
	case k.isList:
		return json.Marshal(objects)
	}
	return json.Marshal(objects[0])
}

// decodeWithIndexes decodes the objects in text, and sets their Raft indexes. A CA certificate keeps its own CreateIndex.
func (k metadataKind) decodeWithIndexes(text []byte, indexes wire.RaftIndex) ([]any, error) {
	objects, err := k.decode(text)
	if err != nil {
		return nil, err
	}
	for _, obj := range objects {
		if root, ok := obj.(*wire.CARoot); ok {
			indexes.CreateIndex = cmp.Or(root.CreateIndex, indexes.ModifyIndex)
		}
		*obj.(indexed).Indexes() = indexes
	}
	return objects, nil
}

// MetadataChange is a change of the system metadata: the new value of a key, or nil if it is deleted.
type MetadataChange struct {
	Key   string
	Value []byte
}

// MetadataChanges returns the changes of w as system metadata, in the order of the first change of each key. It returns
// an error if w has changed a table that is not stored as metadata.
//
// The leader runs an operation, collects its changes, and aborts the write. Only the changes go into the log. So Consul
// servers, which cannot run the operation, get the same data.
func (w *Write) MetadataChanges() ([]MetadataChange, error) {
	kindNameByTable := map[string]string{}
	for name, kind := range metadataKinds {
		kindNameByTable[kind.table] = name
	}
	var out []MetadataChange
	for _, c := range w.changes {
		name, ok := kindNameByTable[c.table]
		if !ok {
			return nil, fmt.Errorf("a change of %s cannot be stored as metadata", c.table)
		}
		kind := metadataKinds[name]
		metadataKey := LictorPrefix + name + "/" + kind.id(c.obj)
		if slices.ContainsFunc(out, func(o MetadataChange) bool { return o.Key == metadataKey }) {
			continue
		}
		value, err := kind.encode(kind.objects(w.Txn, kind.id(c.obj)))
		if err != nil {
			return nil, err
		}
		out = append(out, MetadataChange{metadataKey, value})
	}
	return out, nil
}

// ChangeMetadata applies a change of the system metadata. If the key belongs to one of Lictor's tables, the objects in
// that table are replaced. Any other key is stored among Consul's objects.
func (w *Write) ChangeMetadata(idx uint64, c MetadataChange) error {
	kind, id, hasTable := kindOf(c.Key)
	if !hasTable {
		if c.Value == nil {
			w.DeleteConsulObject(idx, KindMetadata, c.Key)
		} else {
			w.PutConsulObject(idx, KindMetadata, c.Key, map[string]any{"Key": c.Key, "Value": string(c.Value)})
		}
		return nil
	}
	// Remove the objects that are stored under the key. The new objects inherit the CreateIndex of the first one.
	var indexes wire.RaftIndex
	for i, old := range kind.objects(w.Txn, id) {
		w.remove(kind.table, old)
		if i == 0 {
			indexes = *old.(indexed).Indexes()
		}
	}
	if kind.table != string(tableUses) { // the store keeps no index of the last change for the uses of tokens
		w.touch(idx, kind.table)
	}
	if c.Value == nil {
		return nil
	}
	setRaftIndexes(&indexes, indexes.CreateIndex, idx)
	objects, err := kind.decodeWithIndexes(c.Value, indexes)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		w.insert(kind.table, obj)
	}
	if kind.table == scopeCARoots { // the new certificates may have replaced the CA that the cluster has inherited from Consul
		w.dropConsulCAIfUntrusted(idx)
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
			// A group gets the indexes of its first object. They are at least 1, because format 1
			// has stored some objects without any.
			indexes := groups[id][0].(indexed).Indexes()
			out = append(out, &Metadata{max(indexes.CreateIndex, 1), max(indexes.ModifyIndex, 1), LictorPrefix + name + "/" + id, string(text)})
		}
	}
	return out, nil
}

// Objects returns the objects that m stands for, as Restore.Put takes them.
func (m *Metadata) Objects() ([]any, error) {
	indexes := wire.RaftIndex{CreateIndex: m.CreateIndex, ModifyIndex: m.ModifyIndex}
	kind, _, hasTable := kindOf(m.Key)
	if !hasTable {
		return []any{NewMetadata(m.Key, m.Value, indexes)}, nil
	}
	if m.Value == "" {
		return nil, errors.New("metadata without a value")
	}
	return kind.decodeWithIndexes([]byte(m.Value), indexes)
}
