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

// A snapshot has Consul's format: a header, and then records. A record is a type, and a value in msgpack. Neither has a
// length, and there is no end mark. The archive of a snapshot, and the folder where Raft keeps it, have a checksum.

// magic is the beginning of every snapshot: a msgpack map with the key LastIndex.
const magic = "\x81\xa9LastIndex"

type header struct{ LastIndex uint64 }

// Numbers of records that are not those of a log entry.
const (
	recordIndex         = 16
	recordChunks        = 29
	recordVirtualIP     = 32
	recordFreeVirtualIP = 33
	recordPeering       = 35
)

// consulRecords has the types of the records of format 2.
var consulRecords = recordTypes{
	Register:            recordOf[wire.RegisterRequest]("Nodes"), // or a service, or a check
	KVS:                 recordOf[wire.DirEntry]("KVs"),
	Session:             recordOf[wire.Session]("Sessions"),
	Tombstone:           recordOf[wire.DirEntry]("Tombstones"),
	CoordinateBatch:     recordOf[[]*wire.Coordinate]("Coordinates"),
	PreparedQuery:       recordOf[wire.PreparedQuery]("PreparedQueries"),
	Autopilot:           recordOf[wire.AutopilotConfig]("Autopilot"),
	intention:           recordOf[object]("Intentions"),
	connectCA:           recordOf[object]("ConnectCA"),
	state.KindCAKey:     recordOf[object]("ConnectCAProviderState"),
	state.KindCAConfig:  recordOf[object]("ConnectCAConfig"),
	recordIndex:         recordOf[namedIndex]("Indexes"),
	ACLToken:            recordOf[wire.ACLToken]("ACLTokens"),
	ACLPolicy:           recordOf[wire.ACLPolicy]("ACLPolicies"),
	configEntry:         recordOf[[]byte]("ConfigEntries"),
	ACLRole:             recordOf[wire.ACLRole]("ACLRoles"),
	ACLBindingRule:      recordOf[wire.ACLBindingRule]("ACLBindingRules"),
	ACLAuthMethod:       recordOf[wire.ACLAuthMethod]("ACLAuthMethods"),
	recordChunks:        recordOf[chunksOrMetadata]("ChunkingState"),
	federationState:     recordOf[object]("FederationStates"),
	systemMetadata:      recordOf[state.Metadata]("SystemMetadata"),
	recordVirtualIP:     recordOf[object]("ServiceVirtualIPs"),
	recordFreeVirtualIP: recordOf[object]("FreeVirtualIPs"),
	recordPeering:       recordOf[[]byte]("Peerings"), // this and the rest are protobuf messages
	38:                  recordOf[[]byte]("PeeringTrustBundles"),
	40:                  recordOf[[]byte]("PeeringSecrets"),
	42:                  recordOf[[]byte]("Resources"),
}

// recordTypes has the types of the records of one format, by number.
type recordTypes []*recordType

type recordType struct {
	name     string             // see Record.Type
	newValue func() any         // returns a pointer to an empty value
	holds    func(obj any) bool // reports whether obj is such a pointer
}

func recordOf[T any](name string) *recordType {
	return &recordType{name, func() any { return new(T) }, func(obj any) bool { _, ok := obj.(*T); return ok }}
}

// numberOf returns the lowest number of records whose value is like obj.
func (all recordTypes) numberOf(obj any) (byte, bool) {
	i := slices.IndexFunc(all, func(t *recordType) bool { return t != nil && t.holds(obj) })
	return byte(i), i >= 0
}

// newRecord returns record n with an empty value. It returns false if no type has the number kind.
func (all recordTypes) newRecord(n uint64, kind byte) (Record, bool) {
	if int(kind) >= len(all) || all[kind] == nil {
		return Record{}, false
	}
	return Record{n: n, kind: kind, Type: all[kind].name, value: all[kind].newValue()}, true
}

// Record is one record of a snapshot.
type Record struct {
	Type  string // "Nodes", "KVs", ...
	Size  int    // bytes in the snapshot, with its type
	n     uint64 // its place in the snapshot
	kind  byte
	value any

	format1  bool // the value is an object as it is
	portable bool // it is Lictor's metadata in the form for archives (see Portable)
	// undated says that it has a node without indexes, as Consul 1.7 writes them. They are then that of the snapshot, as in Consul.
	undated bool
}

// namedIndex is an index by name. All servers need that of the first management token: without it,
// anybody can make one.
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

// recordWriter writes a snapshot of format 2.
type recordWriter struct {
	out   *bufio.Writer
	buf   []byte
	err   error
	nodes map[string]*wire.RegisterRequest // the records of services and checks repeat their node

	// The rest is written at the end.
	indexes []namedIndex
	// tombstones is the highest index of a tombstone. The store has no index for all of them.
	tombstones uint64
	pieces     raftchunking.State
	lictors    *state.Store   // the objects that only Lictor has, which become system metadata
	collecting *state.Restore // of lictors
}

func newRecordWriter(out *bufio.Writer, last uint64) *recordWriter {
	w := &recordWriter{out: out, nodes: map[string]*wire.RegisterRequest{}, lictors: state.New()}
	w.collecting, w.pieces.ChunkMap = w.lictors.Restore(), raftchunking.ChunkMap{}
	w.write(nil, header{last})
	return w
}

// write writes some bytes, and a value after them.
func (w *recordWriter) write(before []byte, v any) {
	if w.err == nil {
		w.buf, w.err = consulMsgpack.encode(append(w.buf[:0], before...), v)
	}
	if w.err == nil {
		_, w.err = w.out.Write(w.buf)
	}
}

func (w *recordWriter) record(t MessageType, v any) { w.write([]byte{byte(t)}, v) }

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
		w.onNode(o.Node, o.Service, nil)
	case *wire.HealthCheck:
		w.onNode(o.Node, nil, o)
	case *state.Tombstone:
		w.tombstones = max(w.tombstones, o.Index)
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
		if t, ok := consulRecords.numberOf(obj); ok {
			w.record(MessageType(t), obj)
		} else {
			w.err = w.collecting.Put(obj)
		}
	}
	return w.err
}

// onNode writes the record of a service or a check.
func (w *recordWriter) onNode(node string, svc *wire.NodeService, c *wire.HealthCheck) {
	n := w.nodes[wire.Fold(node)] // services and checks may spell it in another case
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
	if err := w.collecting.Commit(); err != nil {
		return err
	}
	metadata, err := w.lictors.Snapshot().Metadata()
	if err != nil {
		return err
	}
	for _, m := range metadata {
		w.record(systemMetadata, m)
	}
	for _, i := range w.indexes {
		if i.Key == "tombstones" {
			i.Value = max(i.Value, w.tombstones)
		}
		w.record(recordIndex, i)
	}
	if w.record(recordChunks, w.pieces); w.err != nil {
		return w.err
	}
	return w.out.Flush()
}

// readFormat2 reads a snapshot and calls see for each record. The header counts as an index without a name.
func readFormat2(in *bufio.Reader, see func(Record) error) error {
	if b, err := in.Peek(len(magic)); err != nil || string(b) != magic {
		return errNoSnapshot
	}
	values := codec.NewDecoder(in, consulMsgpack.handle)
	var head header
	if err := values.Decode(&head); err != nil {
		return corrupt(0, err)
	}
	r, _ := consulRecords.newRecord(0, recordIndex)
	r.value, r.Size = &namedIndex{"", head.LastIndex}, values.NumBytesRead()
	for {
		if err := see(r); err != nil {
			return err
		}
		n, before := r.n+1, values.NumBytesRead()
		kind, err := in.ReadByte()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return corrupt(n, err)
		}
		var known bool
		if r, known = consulRecords.newRecord(n, kind); !known {
			return corrupt(n, unknown(MessageType(kind)))
		}
		if err := values.Decode(r.value); err != nil {
			return corrupt(n, err)
		}
		r.Size = 1 + values.NumBytesRead() - before
		r.complete(head.LastIndex)
	}
}

// complete sets the fields that depend on the value. last is the index of the snapshot.
func (r *Record) complete(last uint64) {
	switch v := r.value.(type) {
	case *chunksOrMetadata:
		r.value = &raftchunking.State{ChunkMap: v.ChunkMap}
		if r.portable = v.Key != ""; r.portable {
			r.Type, r.value = consulRecords[systemMetadata].name, &v.Metadata
		}
	case *wire.RegisterRequest:
		if r.undated = v.ModifyIndex == 0; r.undated {
			v.RaftIndex = wire.RaftIndex{CreateIndex: last, ModifyIndex: last}
		}
		if v.Service != nil {
			r.Type = "Services"
		} else if v.Check != nil {
			r.Type = "Checks"
		}
	}
}

// putObjects calls put for each object of the record. An error means that the record is corrupt.
func (r Record) putObjects(put func(obj any) error) error {
	if r.format1 {
		return corrupt(r.n, put(r.value))
	}
	return corrupt(r.n, r.convert(put))
}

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
