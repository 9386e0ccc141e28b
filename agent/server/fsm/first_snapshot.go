package fsm

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	raftchunking "github.com/hashicorp/go-raftchunking"

	"lictor/agent/server/state"
	"lictor/plural"
	"lictor/rpc/wire"
)

// A snapshot of format 1 is a magic string, a version byte, records, and an end record. A record is a
// type byte, the length of its body as a uvarint, and the body in msgpack. The body of the
// end record is the number of records before it, and the CRC-32C of all bytes before it,
// both big-endian.
const (
	firstMagic    = "lictor-state"
	firstSnapshot = 5 // the version that is written; those from 1 on are read
)

// Types of records. The number of a type never changes, and is never reused. The format
// needs a new version if the meaning of records changes, which includes a new type.
const (
	recEnd byte = iota
	recIndex
	recNode
	recService
	recCheck
	recEntry
	recTombstone
	recSession
	recCoordinate
	recAutopilot
	recPreparedQuery // from version 2 on
	recCARoot        // from version 2 on
	recJoinToken     // from version 2 on
	recRevocation    // from version 2 on
	recSecurePlan    // from version 3 on
	recACLToken      // these six from version 4 on
	recACLPolicy
	recACLRole
	recACLAuthMethod
	recACLBindingRule
	recACLTokenUse
	recArea // from version 5 on
)

// maxRecord limits the size of a record. The reader allocates memory only for bytes that it
// has read, not for the declared length.
const maxRecord = 1 << 30

// These are the bodies of some records. For the other records, package wire has the types.
type (
	indexRecord struct {
		Name  string
		Index uint64
	}
	serviceRecord struct {
		Node    string
		Service *wire.NodeService
	}
	entryRecord struct {
		_struct                bool `codec:",toarray"` //lint:ignore U1000 the codec reads it
		Key                    string
		Value                  []byte
		Flags, LockIndex       uint64
		Session                string
		CreateIndex, ModifyIdx uint64
	}
	coordinateRecord struct {
		Coordinate *wire.Coordinate
		Index      uint64
	}
)

var crcTable = crc32.MakeTable(crc32.Castagnoli)

// firstWriter writes a snapshot of format 1. After an error it writes no more.
type firstWriter struct {
	out   *bufio.Writer
	buf   []byte
	crc   uint32
	count uint64
	err   error
}

func newFirstWriter(to io.Writer) *firstWriter {
	w := &firstWriter{out: bufio.NewWriterSize(to, 64<<10)}
	w.raw(append([]byte(firstMagic), firstSnapshot))
	return w
}

func (w *firstWriter) raw(b []byte) {
	if w.err == nil {
		w.crc = crc32.Update(w.crc, crcTable, b)
		_, w.err = w.out.Write(b)
	}
}

func (w *firstWriter) record(t byte, body any) error {
	if w.err != nil {
		return w.err
	}
	if w.buf, w.err = encode(w.buf[:0], body); w.err != nil {
		return w.err
	}
	w.raw(binary.AppendUvarint([]byte{t}, uint64(len(w.buf))))
	w.raw(w.buf)
	w.count++
	return w.err
}

func (w *firstWriter) end() error {
	b := []byte{recEnd, 12}
	b = binary.BigEndian.AppendUint64(b, w.count)
	b = binary.BigEndian.AppendUint32(b, w.crc)
	w.raw(b)
	if w.err != nil {
		return w.err
	}
	return w.out.Flush()
}

// These methods make firstWriter a target.

func (w *firstWriter) Index(name string, idx uint64) error {
	return w.record(recIndex, &indexRecord{name, idx})
}
func (w *firstWriter) Node(n *wire.Node) error { return w.record(recNode, n) }
func (w *firstWriter) Service(node string, svc *wire.NodeService) error {
	return w.record(recService, &serviceRecord{node, svc})
}
func (w *firstWriter) Check(c *wire.HealthCheck) error { return w.record(recCheck, c) }
func (w *firstWriter) Entry(e *wire.DirEntry) error {
	return w.record(recEntry, &entryRecord{
		Key: e.Key, Value: e.Value, Flags: e.Flags, LockIndex: e.LockIndex, Session: e.Session,
		CreateIndex: e.CreateIndex, ModifyIdx: e.ModifyIndex,
	})
}
func (w *firstWriter) Tombstone(key string, idx uint64) error {
	return w.record(recTombstone, &indexRecord{key, idx})
}
func (w *firstWriter) Session(s *wire.Session) error { return w.record(recSession, s) }
func (w *firstWriter) Coordinate(c *wire.Coordinate, modified uint64) error {
	return w.record(recCoordinate, &coordinateRecord{c, modified})
}
func (w *firstWriter) Autopilot(c *wire.AutopilotConfig) error { return w.record(recAutopilot, c) }
func (w *firstWriter) PreparedQuery(q *wire.PreparedQuery) error {
	return w.record(recPreparedQuery, q)
}
func (w *firstWriter) CARoot(r *wire.CARoot) error         { return w.record(recCARoot, r) }
func (w *firstWriter) JoinToken(t *wire.JoinToken) error   { return w.record(recJoinToken, t) }
func (w *firstWriter) Revocation(r *wire.Revocation) error { return w.record(recRevocation, r) }
func (w *firstWriter) SecurePlan(p *wire.SecurePlan) error { return w.record(recSecurePlan, p) }
func (w *firstWriter) Area(a *wire.Area) error             { return w.record(recArea, a) }
func (w *firstWriter) ACLToken(t *wire.ACLToken) error     { return w.record(recACLToken, t) }
func (w *firstWriter) ACLPolicy(p *wire.ACLPolicy) error   { return w.record(recACLPolicy, p) }
func (w *firstWriter) ACLRole(r *wire.ACLRole) error       { return w.record(recACLRole, r) }
func (w *firstWriter) ACLAuthMethod(m *wire.ACLAuthMethod) error {
	return w.record(recACLAuthMethod, m)
}
func (w *firstWriter) ACLBindingRule(r *wire.ACLBindingRule) error {
	return w.record(recACLBindingRule, r)
}
func (w *firstWriter) ACLTokenUse(u *state.ACLTokenUse) error { return w.record(recACLTokenUse, u) }

// Kept leaves the object out: format 1 has no place for what only the family's other programs use. Such
// objects come from their snapshots only.
func (w *firstWriter) Kept(*state.ConsulObject) error { return nil }

// Chunks does the same. Nobody completes the commands of the cluster that the snapshot comes from.
func (w *firstWriter) Chunks(raftchunking.State) error { return nil }

// readFirst reads a snapshot of format 1 into to. The checksum comes last, so nothing may count before readFirst
// has returned without an error.
func readFirst(in *bufio.Reader, to target) error {
	_, err := eachRecord(in, func(n uint64, t byte, body []byte) error {
		if err := readRecord(to, t, body); err != nil {
			return corrupt(n, err)
		}
		return nil
	})
	return err
}

// eachRecord reads a snapshot and calls see for each record, with its number, type and
// body. The body is valid until see returns. eachRecord returns the number of records. The
// checksum comes last, so see must not trust the records before eachRecord has returned
// without an error.
func eachRecord(in *bufio.Reader, see func(n uint64, t byte, body []byte) error) (n uint64, err error) {
	head := make([]byte, len(firstMagic)+1)
	if _, err := io.ReadFull(in, head); err != nil {
		return 0, corrupt(0, err)
	}
	if string(head[:len(firstMagic)]) != firstMagic {
		return 0, fmt.Errorf("%w: it does not begin like one", ErrSnapshotCorrupt)
	}
	if v := head[len(firstMagic)]; v == 0 || v > firstSnapshot {
		return 0, fmt.Errorf("%w: it is version %d, this program reads version 1 to %d", ErrSnapshotVersion, v, firstSnapshot)
	}
	crc := crc32.Update(0, crcTable, head)
	var body bytes.Buffer
	for ; ; n++ {
		t, err := in.ReadByte()
		if err != nil {
			return n, corrupt(n, err)
		}
		length, err := binary.ReadUvarint(in)
		if err != nil {
			return n, corrupt(n, err)
		}
		if length > maxRecord {
			return n, corrupt(n, fmt.Errorf("a record of %d bytes", length))
		}
		body.Reset()
		if _, err := io.CopyN(&body, in, int64(length)); err != nil {
			return n, corrupt(n, err)
		}
		if t == recEnd {
			if err := checkEnd(body.Bytes(), n, crc); err != nil {
				return n, corrupt(n, err)
			}
			if _, err := in.ReadByte(); !errors.Is(err, io.EOF) {
				return n, corrupt(n, errors.New("something follows the end"))
			}
			return n, nil
		}
		crc = crc32.Update(crc, crcTable, binary.AppendUvarint([]byte{t}, length))
		crc = crc32.Update(crc, crcTable, body.Bytes())
		if err := see(n, t, body.Bytes()); err != nil {
			return n, err
		}
	}
}

func checkEnd(b []byte, count uint64, crc uint32) error {
	if len(b) != 12 {
		return errors.New("the end has the wrong length")
	}
	if n := binary.BigEndian.Uint64(b); n != count {
		return fmt.Errorf("%s where there should be %d", plural.Count(count, "record"), n)
	}
	if sum := binary.BigEndian.Uint32(b[8:]); sum != crc {
		return fmt.Errorf("checksum %08x where it should be %08x", crc, sum)
	}
	return nil
}

// readRecord reads one record. It does not keep body.
func readRecord(r target, t byte, body []byte) error {
	switch t {
	case recIndex:
		return readAs(body, func(m *indexRecord) error { return r.Index(m.Name, m.Index) })
	case recNode:
		return readAs(body, r.Node)
	case recService:
		return readAs(body, func(m *serviceRecord) error { return r.Service(m.Node, m.Service) })
	case recCheck:
		return readAs(body, r.Check)
	case recEntry:
		return readAs(body, func(m *entryRecord) error {
			e := &wire.DirEntry{
				Key: m.Key, Value: m.Value, Flags: m.Flags, LockIndex: m.LockIndex, Session: m.Session,
				RaftIndex: wire.RaftIndex{CreateIndex: m.CreateIndex, ModifyIndex: m.ModifyIdx},
			}
			return r.Entry(e)
		})
	case recTombstone:
		return readAs(body, func(m *indexRecord) error { return r.Tombstone(m.Name, m.Index) })
	case recSession:
		return readAs(body, r.Session)
	case recCoordinate:
		return readAs(body, func(m *coordinateRecord) error { return r.Coordinate(m.Coordinate, m.Index) })
	case recAutopilot:
		return readAs(body, r.Autopilot)
	case recPreparedQuery:
		return readAs(body, r.PreparedQuery)
	case recCARoot:
		return readAs(body, r.CARoot)
	case recJoinToken:
		return readAs(body, r.JoinToken)
	case recRevocation:
		return readAs(body, r.Revocation)
	case recSecurePlan:
		return readAs(body, r.SecurePlan)
	case recArea:
		return readAs(body, r.Area)
	case recACLToken:
		return readAs(body, r.ACLToken)
	case recACLPolicy:
		return readAs(body, r.ACLPolicy)
	case recACLRole:
		return readAs(body, r.ACLRole)
	case recACLAuthMethod:
		return readAs(body, r.ACLAuthMethod)
	case recACLBindingRule:
		return readAs(body, r.ACLBindingRule)
	case recACLTokenUse:
		return readAs(body, r.ACLTokenUse)
	}
	return fmt.Errorf("a record of unknown type %d", t)
}

func readAs[T any](body []byte, into func(*T) error) error {
	m := new(T)
	if err := decodeWhole(body, m); err != nil {
		return err
	}
	return into(m)
}
