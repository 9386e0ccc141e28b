package fsm

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	raftchunking "github.com/hashicorp/go-raftchunking"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// A snapshot has the format of the family's other programs: a header, and then records. A record is a type,
// and a value in msgpack. Neither has a length, and there is no end mark. The archive of a snapshot, and
// the folder where Raft keeps it, have a checksum.

// familyMagic is the beginning of every snapshot: a msgpack map with the key LastIndex.
const familyMagic = "\x81\xa9LastIndex"

type familyHeader struct{ LastIndex uint64 }

// Numbers of records that are not those of a log entry.
const (
	recordIndex         byte = 16
	recordFreeVirtualIP byte = 33
	recordChunks        byte = 29
)

// indexRecordFamily is an index by name. All servers need that of the first management token: without it,
// anybody can make one.
type indexRecordFamily struct {
	Key   string
	Value uint64
}

// familyIndexes are the names of indexes that mean the same to all programs of the family.
var familyIndexes = []string{
	"kvs", "tombstones", "sessions", "coordinates", "prepared-queries",
	"acl-tokens", "acl-policies", "acl-roles", "acl-binding-rules", "acl-auth-methods", state.ACLBootstrapScope,
	counterRoots, counterProvider, counterSerial,
}

// familyWriter writes a snapshot. After an error it writes no more.
type familyWriter struct {
	out     *bufio.Writer
	buf     []byte
	err     error
	nodes   map[string]*wire.RegisterRequest // the records of services and checks repeat their node
	indexes []indexRecordFamily
	// tombstones is the highest index of a tombstone. The state of this program has no index for all of them.
	tombstones uint64
	own        *state.Store // the own data, which is written as system metadata at the end
	*state.Restore
	pieces raftchunking.State
}

func newFamilyWriter(to io.Writer, last uint64) *familyWriter {
	w := &familyWriter{out: bufio.NewWriterSize(to, 64<<10), nodes: map[string]*wire.RegisterRequest{}}
	w.own = state.New()
	w.Restore = w.own.Restore()
	w.value(familyHeader{last})
	return w
}

func (w *familyWriter) value(v any) {
	if w.err == nil {
		if w.buf, w.err = encodeWith(&familyEncoders, w.buf[:0], v); w.err == nil {
			_, w.err = w.out.Write(w.buf)
		}
	}
}

func (w *familyWriter) record(t byte, v any) error {
	if w.err == nil {
		w.err = w.out.WriteByte(t)
	}
	w.value(v)
	return w.err
}

func (w *familyWriter) Index(name string, idx uint64) error {
	if slices.Contains(familyIndexes, name) {
		w.indexes = append(w.indexes, indexRecordFamily{name, idx})
	}
	return nil
}

func (w *familyWriter) Node(n *wire.Node) error {
	r := &wire.RegisterRequest{
		Datacenter: n.Datacenter, ID: n.ID, Node: n.Node, Address: n.Address, TaggedAddresses: n.TaggedAddresses, NodeMeta: n.Meta,
		Locality: n.Locality, PeerName: n.PeerName, RaftIndex: n.RaftIndex,
	}
	w.nodes[wire.Fold(n.Node)] = r
	return w.record(byte(Register), r)
}

func (w *familyWriter) Service(node string, svc *wire.NodeService) error {
	return w.onNode(node, func(r *wire.RegisterRequest) { r.Service = svc })
}

func (w *familyWriter) Check(c *wire.HealthCheck) error {
	return w.onNode(c.Node, func(r *wire.RegisterRequest) { r.Check = c })
}

func (w *familyWriter) onNode(node string, set func(*wire.RegisterRequest)) error {
	n := w.nodes[wire.Fold(node)] // services and checks may spell it in another case
	if n == nil {
		return fmt.Errorf("nothing is known about the node %.64q of a service or check", node)
	}
	r := *n
	set(&r)
	return w.record(byte(Register), &r)
}

func (w *familyWriter) Entry(e *wire.DirEntry) error { return w.record(byte(KVS), e) }

func (w *familyWriter) Tombstone(key string, idx uint64) error {
	w.tombstones = max(w.tombstones, idx)
	return w.record(byte(Tombstone), &wire.DirEntry{Key: key, RaftIndex: wire.RaftIndex{ModifyIndex: idx}})
}

func (w *familyWriter) Session(s *wire.Session) error { return w.record(byte(Session), s) }

func (w *familyWriter) Coordinate(c *wire.Coordinate, _ uint64) error {
	return w.record(byte(CoordinateBatch), []*wire.Coordinate{c})
}

func (w *familyWriter) Autopilot(c *wire.AutopilotConfig) error { return w.record(byte(Autopilot), c) }
func (w *familyWriter) PreparedQuery(q *wire.PreparedQuery) error {
	return w.record(byte(PreparedQuery), q)
}
func (w *familyWriter) ACLToken(t *wire.ACLToken) error   { return w.record(byte(ACLToken), t) }
func (w *familyWriter) ACLPolicy(p *wire.ACLPolicy) error { return w.record(byte(ACLPolicy), p) }
func (w *familyWriter) ACLRole(r *wire.ACLRole) error     { return w.record(byte(ACLRole), r) }
func (w *familyWriter) ACLAuthMethod(m *wire.ACLAuthMethod) error {
	return w.record(byte(ACLAuthMethod), m)
}
func (w *familyWriter) ACLBindingRule(r *wire.ACLBindingRule) error {
	return w.record(byte(ACLBindingRule), r)
}

func (w *familyWriter) Chunks(s raftchunking.State) error {
	w.pieces = s
	return w.err
}

func (w *familyWriter) Kept(k *state.ConsulObject) error {
	body, ok := k.Body.(object)
	if !ok {
		return w.record(k.Kind, k.Body)
	}
	if k.Kind == recordFreeVirtualIP { // the only records without indexes
		return w.record(k.Kind, body)
	}
	o := object{"CreateIndex": k.CreateIndex, "ModifyIndex": k.ModifyIndex}
	for name, v := range body {
		o[name] = v
	}
	switch k.Kind {
	case byte(federationState):
		return w.record(k.Kind, object{"Datacenter": "", "Op": "upsert", "State": o, "Token": ""})
	case byte(configEntry):
		kind, _, _ := strings.Cut(k.Key, "/") // some kinds of entries have no field Kind
		blob, err := configBlob(kind, o)
		if err != nil {
			return err
		}
		return w.record(k.Kind, blob)
	}
	return w.record(k.Kind, o)
}

// configBlob encodes a config entry as readConfigRequest reads it.
func configBlob(kind string, entry object) ([]byte, error) {
	var content any = entry
	if kind == proxyDefaults {
		inner, err := encodeWith(&familyEncoders, nil, entry)
		if err != nil {
			return nil, err
		}
		content = inner
	}
	blob, err := encodeWith(&familyEncoders, nil, kind)
	if err != nil {
		return nil, err
	}
	return encodeWith(&familyEncoders, blob, object{"Datacenter": "", "Op": "", "Entry": content, "Token": ""})
}

// end writes what has to come last.
func (w *familyWriter) end() error {
	if w.err != nil {
		return w.err
	}
	if err := w.Restore.Commit(); err != nil {
		return err
	}
	own := w.own.Snapshot()
	defer own.Close()
	all, err := own.Own()
	if err != nil {
		return err
	}
	for _, d := range all {
		// Format 1 has stored some objects without an index.
		w.record(byte(systemMetadata), &metadata{max(d.CreateIndex, 1), max(d.ModifyIndex, 1), d.Key, string(d.Value)})
	}
	for _, i := range w.indexes {
		if i.Key == "tombstones" {
			i.Value = max(i.Value, w.tombstones)
		}
		w.record(recordIndex, i)
	}
	if w.pieces.ChunkMap == nil {
		w.pieces.ChunkMap = raftchunking.ChunkMap{}
	}
	w.record(recordChunks, w.pieces)
	if w.err != nil {
		return w.err
	}
	return w.out.Flush()
}

// familyRecord is a record of a snapshot.
type familyRecord struct {
	kind  byte
	size  int // bytes, with the type
	value any // a pointer to what newValue returns
	// portable says that it is own data in the form for archives (see Portable).
	portable bool
	// undated says that it has a node without indexes, as Consul 1.7 writes them. They are then that of the snapshot, as in Consul.
	undated bool
}

// newValue returns a pointer to the type of the records with a number, or nil if there are none.
func newValue(kind byte) any {
	switch kind {
	case byte(Register):
		return new(wire.RegisterRequest)
	case byte(KVS), byte(Tombstone):
		return new(wire.DirEntry)
	case byte(Session):
		return new(wire.Session)
	case byte(CoordinateBatch):
		return new([]*wire.Coordinate)
	case byte(PreparedQuery):
		return new(wire.PreparedQuery)
	case byte(Autopilot):
		return new(wire.AutopilotConfig)
	case byte(ACLToken):
		return new(wire.ACLToken)
	case byte(ACLPolicy):
		return new(wire.ACLPolicy)
	case byte(ACLRole):
		return new(wire.ACLRole)
	case byte(ACLAuthMethod):
		return new(wire.ACLAuthMethod)
	case byte(ACLBindingRule):
		return new(wire.ACLBindingRule)
	case recordIndex:
		return new(indexRecordFamily)
	case recordChunks:
		return new(chunksOrOwn)
	case byte(systemMetadata):
		return new(metadata)
	case byte(intention), byte(connectCA), recordProviderState, recordCAConfig, byte(federationState), recordVirtualIP, recordFreeVirtualIP:
		return new(object)
	case byte(configEntry), 35, 38, 40, 42: // those from 35 on are protobuf messages
		return new([]byte)
	}
	return nil
}

// readFamily reads a snapshot and calls see for each record.
func readFamily(in *bufio.Reader, see func(n uint64, r familyRecord) error) error {
	counted := &counter{in: in}
	values := newFamilyValues(counted)
	var head familyHeader
	if magic, err := in.Peek(len(familyMagic)); err != nil || string(magic) != familyMagic {
		return fmt.Errorf("%w: it does not begin like one", ErrSnapshotCorrupt)
	}
	if err := values.next(&head); err != nil {
		return corrupt(0, err)
	}
	if err := see(0, familyRecord{kind: recordIndex, size: counted.n, value: &indexRecordFamily{"", head.LastIndex}}); err != nil {
		return corrupt(0, err)
	}
	for n := uint64(1); ; n++ {
		counted.n = 0
		kind, err := counted.ReadByte()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return corrupt(n, err)
		}
		r := familyRecord{kind: kind, value: newValue(kind)}
		if r.value == nil {
			return corrupt(n, unknown(MessageType(kind)))
		}
		if err := values.next(r.value); err != nil {
			return corrupt(n, err)
		}
		switch v := r.value.(type) {
		case *chunksOrOwn:
			r.kind, r.value = v.meaning()
			r.portable = r.kind != recordChunks
		case *wire.RegisterRequest:
			if r.undated = v.ModifyIndex == 0; r.undated {
				v.RaftIndex = wire.RaftIndex{CreateIndex: head.LastIndex, ModifyIndex: head.LastIndex}
			}
		}
		r.size = counted.n
		if err := see(n, r); err != nil {
			return corrupt(n, err)
		}
	}
}

// counter counts the bytes that were read.
type counter struct {
	in *bufio.Reader
	n  int
}

func (c *counter) Read(b []byte) (int, error) {
	n, err := c.in.Read(b)
	c.n += n
	return n, err
}

func (c *counter) ReadByte() (byte, error) {
	b, err := c.in.ReadByte()
	if err == nil {
		c.n++
	}
	return b, err
}

func (c *counter) UnreadByte() error {
	err := c.in.UnreadByte()
	if err == nil {
		c.n--
	}
	return err
}

// into gives the objects of the record to to.
func (r familyRecord) into(to target) error {
	switch v := r.value.(type) {
	case *wire.RegisterRequest:
		switch {
		case v.Service != nil:
			v.Service.MeshSettings = v.Service.MeshSettings.Normal()
			return to.Service(v.Node, v.Service)
		case v.Check != nil:
			return to.Check(v.Check)
		}
		return to.Node(&wire.Node{
			ID: v.ID, Node: v.Node, Address: v.Address, Datacenter: v.Datacenter, TaggedAddresses: v.TaggedAddresses, Meta: v.NodeMeta,
			Locality: v.Locality, PeerName: v.PeerName, RaftIndex: v.RaftIndex,
		})
	case *wire.DirEntry:
		if r.kind == byte(Tombstone) {
			return to.Tombstone(v.Key, v.ModifyIndex)
		}
		return to.Entry(v)
	case *wire.Session:
		return to.Session(v)
	case *[]*wire.Coordinate:
		for _, c := range *v {
			if err := to.Coordinate(c, 0); err != nil {
				return err
			}
		}
		return nil
	case *wire.PreparedQuery:
		return to.PreparedQuery(v)
	case *wire.AutopilotConfig:
		return to.Autopilot(v)
	case *wire.ACLToken:
		return to.ACLToken(v)
	case *wire.ACLPolicy:
		return to.ACLPolicy(v)
	case *wire.ACLRole:
		return to.ACLRole(v)
	case *wire.ACLAuthMethod:
		return to.ACLAuthMethod(v)
	case *wire.ACLBindingRule:
		return to.ACLBindingRule(v)
	case *indexRecordFamily:
		if v.Key == "" || slices.Contains(familyIndexes, v.Key) {
			return to.Index(v.Key, v.Value)
		}
		return nil
	case *raftchunking.State:
		return to.Chunks(*v)
	case *metadata:
		at := wire.RaftIndex{CreateIndex: v.CreateIndex, ModifyIndex: v.ModifyIndex}
		if state.IsOwn(v.Key) {
			return ownInto(to, state.OwnData{MetadataChange: state.MetadataChange{Key: v.Key, Value: []byte(v.Value)}, RaftIndex: at})
		}
		return to.Kept(&state.ConsulObject{Kind: r.kind, Key: v.Key, Body: object{"Key": v.Key, "Value": v.Value}, RaftIndex: at})
	case *object:
		return r.keep(to, *v)
	case *[]byte:
		if r.kind != byte(configEntry) { // its name is in a message that this program does not know
			return to.Kept(&state.ConsulObject{Kind: r.kind, Key: string(*v), Body: *v})
		}
		kind, _, entry, err := readConfigRequest(*v)
		if err != nil {
			return err
		}
		return keep(to, r.kind, configKey(kind, state.Text(entry, "Name")), entry)
	}
	return fmt.Errorf("a record of type %d", r.kind)
}

// keep restores an object that only the family's other programs use.
func (r familyRecord) keep(to target, o object) error {
	id := ""
	switch r.kind {
	case byte(federationState):
		o, _ = o["State"].(object)
		id = state.Text(o, "Datacenter")
	case recordVirtualIP:
		service, _ := o["Service"].(object)
		id = virtualIPKey(service)
	case recordFreeVirtualIP:
		id = fmt.Sprint(o["IP"], o["IsCounter"])
	case recordCAConfig:
	default:
		id = state.Text(o, "ID")
	}
	return keep(to, r.kind, id, o)
}

func keep(to target, kind byte, id string, o object) error {
	if o == nil {
		return errors.New("an object without content")
	}
	return to.Kept(&state.ConsulObject{Kind: kind, Key: id, Body: withoutIndexes(o), RaftIndex: wire.RaftIndex{
		CreateIndex: state.Number(o, "CreateIndex"), ModifyIndex: state.Number(o, "ModifyIndex"),
	}})
}

func ownInto(to target, d state.OwnData) error {
	objects, err := d.Objects()
	if err != nil {
		return fmt.Errorf("%s: %w", d.Key, err)
	}
	for _, obj := range objects {
		switch o := obj.(type) {
		case *wire.JoinToken:
			err = to.JoinToken(o)
		case *wire.Revocation:
			err = to.Revocation(o)
		case *wire.SecurePlan:
			err = to.SecurePlan(o)
		case *wire.Area:
			err = to.Area(o)
		case *wire.CARoot:
			err = to.CARoot(o)
		case *state.ACLTokenUse:
			err = to.ACLTokenUse(o)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", d.Key, err)
		}
	}
	return nil
}
