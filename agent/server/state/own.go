package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// What only this program knows (join tokens, revocations and the like) is system metadata for the family's
// other programs: a text under a key. They keep it, and hand it back. The key is "lictor/KIND/ID", and the
// text is JSON. Each kind has a table of its own here.

// LictorPrefix begins the keys of this program's own data.
const LictorPrefix = "lictor/"

// ownKind is one kind of own data.
type ownKind struct {
	table string
	scope string
	// id returns the last part of the key of an object. Objects with the same one are stored together.
	id  func(obj any) string
	few bool // the table has few rows. In all others, the id is the beginning of the key of a row
	// put writes the objects in value, which replace the old ones with this id. at has their indexes; the
	// ModifyIndex of each is at.ModifyIndex.
	put func(insert func(obj any) error, value []byte, at wire.RaftIndex) error
}

// single is a kind whose objects are stored one by one.
func single[T any](table, scope string, id func(*T) string, at func(*T) *wire.RaftIndex) ownKind {
	return ownKind{table: table, scope: scope,
		id: func(obj any) string { return id(obj.(*T)) },
		put: func(insert func(any) error, value []byte, idx wire.RaftIndex) error {
			v := new(T)
			if err := json.Unmarshal(value, v); err != nil {
				return err
			}
			*at(v) = idx
			return insert(v)
		},
	}
}

var ownKinds = map[string]ownKind{
	"join-token": single(tableJoinTokens, scopeJoinTokens, func(t *wire.JoinToken) string { return t.ID },
		func(t *wire.JoinToken) *wire.RaftIndex { return &t.RaftIndex }),
	"revocation": single(tableRevocations, scopeRevocations, func(r *wire.Revocation) string { return fold(r.Node) },
		func(r *wire.Revocation) *wire.RaftIndex { return &r.RaftIndex }),
	"secure": thePlan,
	"area": single(tableAreas, scopeAreas, func(a *wire.Area) string { return a.ID },
		func(a *wire.Area) *wire.RaftIndex { return &a.RaftIndex }),
	// The CA certificates are replaced together: exactly one of them is active at any time.
	"ca": {table: tableCARoots, scope: scopeCARoots, id: func(any) string { return "roots" }, few: true,
		put: func(insert func(any) error, value []byte, at wire.RaftIndex) error {
			var roots []*wire.CARoot
			if err := json.Unmarshal(value, &roots); err != nil {
				return err
			}
			for _, r := range roots {
				if r.CreateIndex == 0 {
					r.CreateIndex = at.ModifyIndex
				}
				r.ModifyIndex = at.ModifyIndex
				if err := insert(r); err != nil {
					return err
				}
			}
			return nil
		}},
	// Many tokens are used within an hour. Those with the same beginning are written together.
	"token-uses": {table: tableACLUses, id: func(obj any) string { return usesBucket(obj.(*ACLTokenUse).AccessorID) },
		put: func(insert func(any) error, value []byte, at wire.RaftIndex) error {
			var uses []*ACLTokenUse
			if err := json.Unmarshal(value, &uses); err != nil {
				return err
			}
			for _, u := range uses {
				u.RaftIndex = at
				if err := insert(u); err != nil {
					return err
				}
			}
			return nil
		}},
}

// thePlan is the kind of the plan for encryption, of which there is one at most.
var thePlan = func() ownKind {
	k := single(tableSecurePlan, scopeSecurePlan, func(*wire.SecurePlan) string { return "plan" },
		func(p *wire.SecurePlan) *wire.RaftIndex { return &p.RaftIndex })
	k.few = true
	return k
}()

// usesSince is the key and the bucket of the time since which uses are known.
const usesSince = "since"

func usesKey(accessor string) string {
	if accessor == "" {
		return usesSince
	}
	return fold(accessor)
}

func usesBucket(accessor string) string {
	if k := usesKey(accessor); k != usesSince {
		return k[:min(2, len(k))]
	}
	return usesSince
}

// kindOf returns the kind of a key and its last part.
func kindOf(k string) (ownKind, string, error) {
	name, id, _ := strings.Cut(strings.TrimPrefix(k, LictorPrefix), "/")
	kind, ok := ownKinds[name]
	if !ok {
		return kind, "", fmt.Errorf("own data of an unknown kind: %.64q", k)
	}
	return kind, id, nil
}

// IsOwn reports whether a key of the system metadata is one of this program's own data.
func IsOwn(k string) bool {
	_, _, err := kindOf(k)
	return strings.HasPrefix(k, LictorPrefix) && err == nil
}

// MetadataChange is a change of own data: the new value of a key, or nil if it is deleted.
type MetadataChange struct {
	Key   string
	Value []byte
}

// OwnChanges returns what the operations of w have changed in the own data, in the order of the first
// change of each key. If they have changed anything else, it returns an error.
//
// The leader runs an operation, takes its changes, and aborts it. Only the result is written to the log, so
// that a program that cannot decide about the operation has the same data.
func (w *Write) OwnChanges() ([]MetadataChange, error) {
	names := map[string]string{} // by table
	for name, kind := range ownKinds {
		names[kind.table] = name
	}
	var out []MetadataChange
	for _, c := range w.changes {
		name, ok := names[c.table]
		if !ok {
			return nil, fmt.Errorf("a change of %s among own data", c.table)
		}
		kind := ownKinds[name]
		k := LictorPrefix + name + "/" + kind.id(c.obj)
		if slices.ContainsFunc(out, func(o MetadataChange) bool { return o.Key == k }) {
			continue
		}
		value, _, err := stored(kind.objects(w.Txn, kind.id(c.obj)))
		if err != nil {
			return nil, err
		}
		out = append(out, MetadataChange{k, value})
	}
	return out, nil
}

// grouped returns the objects that a lookup finds, by the last part of their key.
func (k ownKind) grouped(tx *memdb.Txn, index string, args ...any) map[string][]any {
	it, err := tx.Get(k.table, index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: read %s: %v", k.table, err))
	}
	out := map[string][]any{}
	for obj := it.Next(); obj != nil; obj = it.Next() {
		id := k.id(obj)
		out[id] = append(out[id], obj)
	}
	return out
}

// objects returns those with an id.
func (k ownKind) objects(tx *memdb.Txn, id string) []any {
	if k.few {
		return k.grouped(tx, byID)[id]
	}
	return k.grouped(tx, byPrefix, id)[id]
}

// stored returns the text for the objects that are stored together, and its indexes. It returns nil if there
// are none.
func stored(objects []any) (value []byte, at wire.RaftIndex, err error) {
	if len(objects) == 0 {
		return nil, at, nil
	}
	switch o := objects[0].(type) {
	case *wire.JoinToken:
		at = o.RaftIndex
	case *wire.Revocation:
		at = o.RaftIndex
	case *wire.SecurePlan:
		at = o.RaftIndex
	case *wire.Area:
		at = o.RaftIndex
	case *wire.CARoot:
		value, err = json.Marshal(objects)
		return value, o.RaftIndex, err
	case *ACLTokenUse:
		value, err = json.Marshal(objects)
		return value, o.RaftIndex, err
	}
	value, err = json.Marshal(objects[0])
	return value, at, err
}

// SetOwn applies a change of own data.
func (w *Write) SetOwn(idx uint64, c MetadataChange) error {
	kind, id, err := kindOf(c.Key)
	if err != nil {
		return err
	}
	old := kind.objects(w.Txn, id)
	_, was, err := stored(old)
	if err != nil {
		return err
	}
	for _, obj := range old {
		w.remove(kind.table, obj)
	}
	if kind.scope != "" {
		w.touch(idx, kind.scope)
	}
	if c.Value == nil {
		return nil
	}
	at := wire.RaftIndex{}
	stamp(&at, was.CreateIndex, idx)
	if err := kind.put(func(obj any) error {
		w.insert(kind.table, obj)
		return nil
	}, c.Value, at); err != nil {
		return err
	}
	if kind.table == tableCARoots {
		w.dropConsulCA(idx)
	}
	return nil
}

// OwnData is a value of own data, and its indexes.
type OwnData struct {
	MetadataChange
	wire.RaftIndex
}

// Own returns all own data, ordered by key.
func (s *Snapshot) Own() ([]OwnData, error) {
	var out []OwnData
	for _, name := range slices.Sorted(maps.Keys(ownKinds)) {
		groups := ownKinds[name].grouped(s.tx, byID)
		for _, id := range slices.Sorted(maps.Keys(groups)) {
			value, at, err := stored(groups[id])
			if err != nil {
				return nil, err
			}
			out = append(out, OwnData{MetadataChange{LictorPrefix + name + "/" + id, value}, at})
		}
	}
	return out, nil
}

// Objects returns the objects in d, as the methods of Restore take them.
func (d OwnData) Objects() (objects []any, err error) {
	kind, _, err := kindOf(d.Key)
	if err != nil {
		return nil, err
	}
	if len(d.Value) == 0 {
		return nil, errors.New("own data without a value")
	}
	err = kind.put(func(obj any) error {
		objects = append(objects, obj)
		return nil
	}, d.Value, d.RaftIndex)
	return objects, err
}
