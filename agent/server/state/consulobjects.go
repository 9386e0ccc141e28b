package state

import (
	"iter"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// ConsulObject is an object for which Lictor has no type, such as an intention. Lictor stores it, and writes it to
// snapshots.
type ConsulObject struct {
	Kind byte   // its record type in a snapshot
	Key  string // unique among those of its kind
	// Body is what a snapshot has, without the indexes: a map, or the bytes of a protobuf message.
	Body any
	wire.RaftIndex
}

// Kinds of Consul's objects. In a cluster that Consul has created, the private key of the CA is in the state. Lictor
// keeps using that CA until the cluster gets another one.
const (
	KindIntention   byte = 12 // an intention of Consul before 1.9
	KindCARoot      byte = 13
	KindCAKey       byte = 14
	KindCAConfig    byte = 15
	KindConfigEntry byte = 22 // config entries, which include intentions
	KindFederation  byte = 30 // a federation state, which a Consul leader writes from release 1.8 on
	KindMetadata    byte = 31 // system metadata: a text under a key
)

// NewMetadata returns the object for an entry of the system metadata.
func NewMetadata(key, value string, indexes wire.RaftIndex) *ConsulObject {
	return &ConsulObject{Kind: KindMetadata, Key: key, Body: map[string]any{"Key": key, "Value": value}, RaftIndex: indexes}
}

// metadata returns an entry of the system metadata, or nil, and adds it to ws.
func metadata(tx *memdb.Txn, ws WatchSet, key string) *ConsulObject {
	return tableConsul.watch(tx, ws, byID, string(KindMetadata), key)
}

// MetadataKey returns the key of obj if it is system metadata, and otherwise "".
func (obj *ConsulObject) MetadataKey() string {
	if obj.Kind != KindMetadata {
		return ""
	}
	return obj.Key
}

// metadataValue returns the text of an entry of the system metadata, or "" if obj is nil.
func (obj *ConsulObject) metadataValue() string {
	if obj == nil {
		return ""
	}
	body, _ := obj.Body.(map[string]any)
	return Text(body, "Value")
}

// ConsulObject returns the object of a kind with this key, or nil.
func (w *Write) ConsulObject(kind byte, key string) *ConsulObject {
	return tableConsul.get(w.Txn, byID, string(kind), key)
}

// ConsulObjects returns all objects of a kind, ordered by key.
func (w *Write) ConsulObjects(kind byte) iter.Seq[*ConsulObject] {
	return tableConsul.list(w.Txn, byPrefix, string(kind))
}

// PutConsulObject writes an object.
func (w *Write) PutConsulObject(idx uint64, kind byte, key string, body any) {
	n := &ConsulObject{Kind: kind, Key: key, Body: body}
	tableConsul.put(w, idx, w.ConsulObject(kind, key), n)
	w.touchIfLostServers(idx, n)
}

// DeleteConsulObject deletes an object, if there is one.
func (w *Write) DeleteConsulObject(idx uint64, kind byte, key string) {
	if old := w.ConsulObject(kind, key); old != nil {
		tableConsul.delete(w, idx, old)
		w.touchIfLostServers(idx, old)
	}
}

// ReplaceConsulObjects replaces all objects of some kinds. The new objects keep their Raft indexes.
func (w *Write) ReplaceConsulObjects(idx uint64, kinds []byte, objects []*ConsulObject) {
	for _, kind := range kinds {
		for old := range w.ConsulObjects(kind) {
			tableConsul.remove(w, old)
		}
	}
	for _, obj := range objects {
		tableConsul.insert(w, obj)
	}
	w.touch(idx, string(tableConsul))
}

// touchIfLostServers wakes the readers of FailingChecks if obj is the metadata that lists the lost servers: those that are
// gone without a graceful leave. The readers report these servers too, and wait for the index of the critical checks to rise.
func (w *Write) touchIfLostServers(idx uint64, obj *ConsulObject) {
	if obj.MetadataKey() == LostKey {
		w.touch(idx, scopeStatus+wire.HealthCritical)
	}
}

// Counter returns a named number of Consul's state, such as the last serial number of its CA, or 0. Such numbers share a table
// with the Raft indexes for blocking queries (see scope).
func (w *Write) Counter(name string) uint64 { return lastIndex(w.Txn, nil, name) }

// SetCounter sets the number that Counter returns.
func (w *Write) SetCounter(name string, index uint64) {
	tableIndex.insert(w, &scope{Key: name, Index: index})
}

// ConsulObjects returns all objects of a kind, ordered by key, and the index of the last change of any kind.
func (s *Store) ConsulObjects(ws WatchSet, kind byte) (uint64, []*ConsulObject) {
	return tableConsul.all(s, ws, byPrefix, string(kind))
}

// Text returns a field of the body of an object, or "" if the field is not a string.
func Text(body map[string]any, field string) string { s, _ := body[field].(string); return s }

// Number returns a field of the body of an object, or 0 if the field is not a positive integer.
func Number(body map[string]any, field string) uint64 {
	switch v := body[field].(type) {
	case uint64:
		return v
	case int64:
		return uint64(max(v, 0))
	}
	return 0
}
