package fsm

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
	raftchunking "github.com/hashicorp/go-raftchunking"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// A snapshot has Consul's format: a header, followed by records. A record is a type byte and a msgpack value. There are
// no length prefixes and no end mark. The checksum is kept outside: in the archive, or in Raft's snapshot directory.
// This is called format 2. For format 1, see package oldformat.

// magic is the beginning of every snapshot: a msgpack map with the key LastIndex.
const magic = "\x81\xa9LastIndex"

type header struct{ LastIndex uint64 }

// Record types that have no constant among the types of log entries.
const (
	recordIndex         = 16
	recordChunks        = 29
	recordVirtualIP     = 32
	recordFreeVirtualIP = 33
	recordPeering       = 35
	recordTrustBundle   = 38
	recordPeeringSecret = 40
	recordResource      = 42
)

// consulRecords has the types of the records of format 2. The names are those that Consul prints, because scripts look for them.
var consulRecords = recordTypes{
	Register:            recordOf[wire.RegisterRequest]("Register"), // a node, a service or a check
	KVS:                 recordOf[wire.DirEntry]("KVS"),
	Session:             recordOf[wire.Session]("Session"),
	Tombstone:           recordOf[wire.DirEntry]("Tombstone"),
	CoordinateBatch:     recordOf[[]*wire.Coordinate]("CoordinateBatchUpdate"),
	PreparedQuery:       recordOf[wire.PreparedQuery]("PreparedQuery"),
	Autopilot:           recordOf[wire.AutopilotConfig]("Autopilot"),
	intention:           recordOf[object]("Intention"),
	connectCA:           recordOf[object]("ConnectCA"),
	state.KindCAKey:     recordOf[object]("ConnectCAProviderState"),
	state.KindCAConfig:  recordOf[object]("ConnectCAConfig"),
	recordIndex:         recordOf[namedIndex]("Index"),
	ACLToken:            recordOf[wire.ACLToken]("ACLToken"),
	ACLPolicy:           recordOf[wire.ACLPolicy]("ACLPolicy"),
	configEntry:         recordOf[[]byte]("ConfigEntry"),
	ACLRole:             recordOf[wire.ACLRole]("ACLRole"),
	ACLBindingRule:      recordOf[wire.ACLBindingRule]("ACLBindingRule"),
	ACLAuthMethod:       recordOf[wire.ACLAuthMethod]("ACLAuthMethod"),
	recordChunks:        recordOf[chunksOrMetadata]("ChunkingState"),
	federationState:     recordOf[object]("FederationState"),
	systemMetadata:      recordOf[state.Metadata]("SystemMetadata"),
	recordVirtualIP:     recordOf[object]("ServiceVirtualIP"),
	recordFreeVirtualIP: recordOf[object]("FreeVirtualIP"),
	recordPeering:       recordOf[[]byte]("Peering"), // this and the rest are protobuf messages
	recordTrustBundle:   recordOf[[]byte]("PeeringTrustBundle"),
	recordPeeringSecret: recordOf[[]byte]("PeeringSecret"),
	recordResource:      recordOf[[]byte]("Resource"),
}

// recordTypes has the types of records, by number.
type recordTypes []*recordType

type recordType struct {
	name     string             // see Record.Type
	newValue func() any         // returns a pointer to an empty value
	holds    func(obj any) bool // reports whether obj is such a pointer
}

func recordOf[T any](name string) *recordType {
	return &recordType{name, func() any { return new(T) }, func(obj any) bool { _, ok := obj.(*T); return ok }}
}

// numberOf returns the lowest record type whose values have the Go type of obj.
func (types recordTypes) numberOf(obj any) (byte, bool) {
	i := slices.IndexFunc(types, func(t *recordType) bool { return t != nil && t.holds(obj) })
	return byte(i), i >= 0
}

// newRecord returns record n with an empty value. It returns false if no type has the number kind.
func (types recordTypes) newRecord(n uint64, kind byte) (Record, bool) {
	if int(kind) >= len(types) || types[kind] == nil {
		return Record{}, false
	}
	return Record{n: n, kind: kind, Type: types[kind].name, value: types[kind].newValue()}, true
}

// Record is one record of a snapshot.
type Record struct {
	Type  string // "Register", "KVS", ...
	Size  int    // bytes in the snapshot, including the type byte
	n     uint64 // position in the snapshot
	kind  byte
	value any

	format1  bool // the record has format 1: value is an object of the store, and needs no conversion
	portable bool // it is Lictor's metadata in the form for archives (see Portable)
	// undated is true if the record has a node without Raft indexes, as Consul 1.7 writes it. The node then gets the
	// index of the snapshot, as in Consul.
	undated bool
}

// namedIndex is the value of an index record. Every server needs the index of the ACL bootstrap: without it, anyone
// could bootstrap again and get a management token.
type namedIndex struct {
	Key   string
	Value uint64
}

// sharedIndexes are the names of the indexes that mean the same to Consul and to Lictor. Snapshots have no others.
var sharedIndexes = []string{
	"kvs", "tombstones", "sessions", "coordinates", "prepared-queries",
	"acl-tokens", "acl-policies", "acl-roles", "acl-binding-rules", "acl-auth-methods", state.ACLBootstrapScope,
	counterRoots, counterProvider, counterSerial,
}

// recordWriter writes the objects of a snapshot. Nodes must come before their services and checks. After an error, nothing
// more is written, and all later calls return that error. The caller calls end after the last object.
type recordWriter struct {
	out   *bufio.Writer
	buf   []byte
	err   error
	nodes map[string]*wire.RegisterRequest // the records of services and checks repeat their node

	// The fields below are collected by put, and written by end.
	indexes []namedIndex
	// maxTombstoneIndex is the highest index of a tombstone. end uses it for the index record "tombstones", because the store
	// does not raise that index when it adds a tombstone.
	maxTombstoneIndex uint64
	pieces            raftchunking.State
	lictorObjects     *state.Store   // the objects that only Lictor has, which become system metadata
	collector         *state.Restore // fills lictorObjects
}

// newRecordWriter begins a snapshot. lastIndex is the index of the last entry whose effect is in it.
func newRecordWriter(dst io.Writer, lastIndex uint64) *recordWriter {
	w := &recordWriter{out: bufio.NewWriterSize(dst, bufferSize), nodes: map[string]*wire.RegisterRequest{}, lictorObjects: state.New()}
	w.collector = w.lictorObjects.Restore()
	w.pieces.ChunkMap = raftchunking.ChunkMap{}
	w.write(nil, header{lastIndex})
	return w
}

// write writes some bytes, and a value after them.
func (w *recordWriter) write(prefix []byte, v any) {
	if w.err == nil {
		w.buf, w.err = encodeConsul(append(w.buf[:0], prefix...), v)
	}
	if w.err == nil {
		_, w.err = w.out.Write(w.buf)
	}
}

func (w *recordWriter) record(t MessageType, v any) { w.write([]byte{byte(t)}, v) }

// put writes an object. Most objects become a record at once, in the form that Consul expects. Indexes, the chunks of large
// commands, and the objects that only Lictor has are collected for end.
func (w *recordWriter) put(obj any) error {
	if w.err != nil {
		return w.err
	}
	switch o := obj.(type) {
	case *state.ScopeIndex:
		if slices.Contains(sharedIndexes, o.Name) {
			w.indexes = append(w.indexes, namedIndex{o.Name, o.Index})
		}
	case *wire.Node:
		r := &wire.RegisterRequest{
			Datacenter: o.Datacenter, ID: o.ID, Node: o.Node, Address: o.Address, TaggedAddresses: o.TaggedAddresses, NodeMeta: o.Meta,
			Locality: o.Locality, PeerName: o.PeerName, RaftIndex: o.RaftIndex,
		}
		w.nodes[wire.Fold(o.Node)] = r
		w.record(Register, r)
	case *state.Instance:
		w.writeOnNode(o.Node, o.Service, nil)
	case *wire.HealthCheck:
		w.writeOnNode(o.Node, nil, o)
	case *state.Tombstone:
		w.maxTombstoneIndex = max(w.maxTombstoneIndex, o.Index)
		w.record(Tombstone, &wire.DirEntry{Key: o.Name, RaftIndex: wire.RaftIndex{ModifyIndex: o.Index}})
	case *state.NodeCoordinate:
		w.record(CoordinateBatch, []*wire.Coordinate{o.Coordinate})
	case *state.ConsulObject:
		var value any
		value, w.err = recordValue(o)
		w.record(MessageType(o.Kind), value)
	case *raftchunking.State:
		if o.ChunkMap != nil {
			w.pieces = *o
		}
	default:
		// The object either has a record type that stores it as it is, or only Lictor has such objects.
		if t, ok := consulRecords.numberOf(obj); ok {
			w.record(MessageType(t), obj)
		} else {
			w.err = w.collector.Put(obj)
		}
	}
	return w.err
}

// writeOnNode writes the record of a service or a check.
func (w *recordWriter) writeOnNode(node string, svc *wire.NodeService, c *wire.HealthCheck) {
	n := w.nodes[wire.Fold(node)] // a service or a check may spell the name of its node in another case
	if n == nil {
		w.err = fmt.Errorf("nothing is known about the node %.64q of a service or check", node)
		return
	}
	r := *n
	r.Service, r.Check = svc, c
	w.record(Register, &r)
}

func (w *recordWriter) end() error {
	if w.err != nil {
		return w.err
	}
	if err := w.collector.Commit(); err != nil {
		return err
	}
	metadata, err := w.lictorObjects.Snapshot().Metadata()
	if err != nil {
		return err
	}
	for _, m := range metadata {
		w.record(systemMetadata, m)
	}
	for _, i := range w.indexes {
		if i.Key == "tombstones" {
			i.Value = max(i.Value, w.maxTombstoneIndex)
		}
		w.record(recordIndex, i)
	}
	w.record(recordChunks, w.pieces)
	if w.err != nil {
		return w.err
	}
	return w.out.Flush()
}

// readFormat2Snapshot reads a snapshot and calls visit for each record. The header is passed as an index record with an empty name.
func readFormat2Snapshot(reader *bufio.Reader, visit func(Record) error) error {
	if b, err := reader.Peek(len(magic)); err != nil || string(b) != magic {
		return errNoSnapshot
	}
	values := codec.NewDecoder(reader, consulMsgpack.handle)
	var head header
	if err := values.Decode(&head); err != nil {
		return corrupt(0, err)
	}
	headRecord, _ := consulRecords.newRecord(0, recordIndex)
	headRecord.value, headRecord.Size = &namedIndex{"", head.LastIndex}, values.NumBytesRead()
	if err := visit(headRecord); err != nil {
		return err
	}
	for n := uint64(1); ; n++ {
		startOffset := values.NumBytesRead() // counts only what values has decoded, and so not the type byte
		kind, err := reader.ReadByte()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return corrupt(n, err)
		}
		r, known := consulRecords.newRecord(n, kind)
		if !known {
			return corrupt(n, unknownTypeError(MessageType(kind)))
		}
		if e, encoded := readBufferedKVEntry(reader, kind); encoded != nil { // the fast path for KV entries
			*r.value.(*wire.DirEntry) = e.decoded()
			r.Size = 1 + len(encoded)
		} else {
			if err := values.Decode(r.value); err != nil {
				return corrupt(n, err)
			}
			r.Size = 1 + values.NumBytesRead() - startOffset
			r.complete(head.LastIndex)
		}
		if err := visit(r); err != nil {
			return err
		}
	}
}

// complete finishes a record whose value has been decoded. It finds out whether a record of the type recordChunks is disguised
// metadata (see portable.go), and gives a node without Raft indexes the snapshot's lastIndex.
func (r *Record) complete(lastIndex uint64) {
	switch v := r.value.(type) {
	case *chunksOrMetadata:
		r.value = &raftchunking.State{ChunkMap: v.ChunkMap}
		r.portable = v.Key != ""
		if r.portable {
			r.Type, r.value = consulRecords[systemMetadata].name, &v.Metadata
		}
	case *wire.RegisterRequest:
		r.undated = v.ModifyIndex == 0
		if r.undated {
			v.RaftIndex = wire.RaftIndex{CreateIndex: lastIndex, ModifyIndex: lastIndex}
		}
	}
}

// putObjects calls put for each object of the record. Any error is returned as ErrSnapshotCorrupt; corrupt leaves nil as it is.
func (r Record) putObjects(put func(obj any) error) error {
	if r.format1 {
		return corrupt(r.n, put(r.value))
	}
	return corrupt(r.n, r.convert(put))
}

// convert turns a record of format 2 into objects of the store, and calls put for each. It is the inverse of recordWriter.put.
func (r Record) convert(put func(obj any) error) (err error) {
	switch v := r.value.(type) {
	case *wire.RegisterRequest:
		switch {
		case v.Service != nil:
			v.Service.MeshSettings = v.Service.MeshSettings.Normal()
			return put(&state.Instance{Node: v.Node, Service: v.Service})
		case v.Check != nil:
			return put(v.Check)
		}
		return put(&wire.Node{
			ID: v.ID, Node: v.Node, Address: v.Address, Datacenter: v.Datacenter, TaggedAddresses: v.TaggedAddresses, Meta: v.NodeMeta,
			Locality: v.Locality, PeerName: v.PeerName, RaftIndex: v.RaftIndex,
		})
	case *wire.DirEntry:
		if r.kind == byte(Tombstone) {
			return put(&state.Tombstone{Name: v.Key, Index: v.ModifyIndex})
		}
	case *[]*wire.Coordinate:
		for i := 0; err == nil && i < len(*v); i++ {
			err = put(&state.NodeCoordinate{Coordinate: (*v)[i]})
		}
		return err
	case *namedIndex:
		if v.Key != "" && !slices.Contains(sharedIndexes, v.Key) {
			return nil
		}
		return put(&state.ScopeIndex{Name: v.Key, Index: v.Value})
	case *state.Metadata:
		objects, err := v.Objects()
		for i := 0; err == nil && i < len(objects); i++ {
			err = put(objects[i])
		}
		if err != nil {
			return fmt.Errorf("%s: %w", v.Key, err)
		}
		return nil
	case *object, *[]byte:
		k, err := consulObjectOf(r.kind, v)
		if err != nil {
			return err
		}
		return put(k)
	}
	return put(r.value)
}
