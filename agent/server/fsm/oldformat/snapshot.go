package oldformat

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"

	"lictor/agent/server/state"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// A snapshot of format 1 is SnapshotMagic, a version byte, records, and an end record. A record is a type byte, the length of its body as a
// uvarint, and the body in msgpack. The body of the end record is the number of records before it, and the CRC-32C of all bytes before it,
// both big-endian.

// SnapshotMagic is the beginning of every snapshot of format 1.
const SnapshotMagic = "lictor-state"

const (
	lastVersion = 5
	endRecord   = 0
	// maxRecord limits the size of a record. The reader allocates memory only for bytes that it has read, not for the declared length.
	maxRecord = 1 << 30
)

// VersionError is the version of a snapshot that no build has written.
type VersionError byte

func (v VersionError) Error() string {
	return fmt.Sprintf("it is version %d, this program reads version 1 to %d", byte(v), lastVersion)
}

// Record is one record of a snapshot.
type Record struct {
	Type   string // the name that "snapshot inspect" prints
	Size   int    // bytes in the snapshot
	Object any    // as state.Restore.Put takes it
}

// newRecords has a function for each type of record, which returns a record with an empty object.
var newRecords = map[byte]func() Record{
	1:  recordOf[state.ScopeIndex]("Index"),
	2:  recordOf[wire.Node]("Register"),
	3:  recordOf[state.Instance]("Register"),
	4:  recordOf[wire.HealthCheck]("Register"),
	5:  recordOf[wire.DirEntry]("KVS"),
	6:  recordOf[state.Tombstone]("Tombstone"),
	7:  recordOf[wire.Session]("Session"),
	8:  recordOf[state.NodeCoordinate]("CoordinateBatchUpdate"),
	9:  recordOf[wire.AutopilotConfig]("Autopilot"),
	10: recordOf[wire.PreparedQuery]("PreparedQuery"), // from version 2 on
	11: recordOf[wire.CARoot]("CARoots"),
	12: recordOf[wire.JoinToken]("JoinTokens"),
	13: recordOf[wire.Revocation]("Revocations"),
	14: recordOf[wire.SecurePlan]("SecurePlan"), // from version 3 on
	15: recordOf[wire.ACLToken]("ACLToken"),     // from version 4 on
	16: recordOf[wire.ACLPolicy]("ACLPolicy"),
	17: recordOf[wire.ACLRole]("ACLRole"),
	18: recordOf[wire.ACLAuthMethod]("ACLAuthMethod"),
	19: recordOf[wire.ACLBindingRule]("ACLBindingRule"),
	20: recordOf[state.ACLTokenUse]("ACLTokenUses"),
	21: recordOf[wire.Area]("Areas"), // from version 5 on
}

func recordOf[T any](name string) func() Record {
	return func() Record { return Record{Type: name, Object: new(T)} }
}

var crcTable = crc32.MakeTable(crc32.Castagnoli)

// Records reads a snapshot that begins with SnapshotMagic. An error ends the sequence. The checksum comes last, so the caller must not trust
// any record until the sequence has ended without one.
func Records(reader *bufio.Reader) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if err := readRecords(reader, func(r Record) bool { return yield(r, nil) }); err != nil {
			yield(Record{}, err)
		}
	}
}

func readRecords(reader *bufio.Reader, yield func(Record) bool) error {
	head := make([]byte, len(SnapshotMagic)+1)
	if _, err := io.ReadFull(reader, head); err != nil {
		return err
	}
	if v := head[len(SnapshotMagic)]; v == 0 || v > lastVersion {
		return VersionError(v)
	}
	crc := crc32.Update(0, crcTable, head)
	var body bytes.Buffer
	for n := uint64(0); ; n++ {
		t, err := readFrame(reader, &body)
		switch {
		case err != nil:
			return err
		case t == endRecord:
			return checkEnd(reader, body.Bytes(), n, crc)
		case newRecords[t] == nil:
			return fmt.Errorf("a record of unknown type %d", t)
		}
		frame := binary.AppendUvarint([]byte{t}, uint64(body.Len()))
		crc = crc32.Update(crc32.Update(crc, crcTable, frame), crcTable, body.Bytes())
		r := newRecords[t]()
		r.Size = len(frame) + body.Len()
		if err := decodeBody(body.Bytes(), r.Object); err != nil || !yield(r) {
			return err
		}
	}
}

// readFrame reads the next record into body, and returns its type.
func readFrame(reader *bufio.Reader, body *bytes.Buffer) (t byte, err error) {
	t, err = reader.ReadByte()
	if err != nil {
		return 0, err
	}
	length, err := binary.ReadUvarint(reader)
	if err != nil {
		return 0, err
	}
	if length > maxRecord {
		return 0, fmt.Errorf("a record of %d bytes", length)
	}
	body.Reset()
	_, err = io.CopyN(body, reader, int64(length))
	return t, err
}

// checkEnd checks the body b of the end record, and that nothing follows it.
func checkEnd(reader *bufio.Reader, b []byte, count uint64, crc uint32) error {
	if len(b) != 12 {
		return errors.New("the end has the wrong length")
	}
	if n := binary.BigEndian.Uint64(b); n != count {
		return fmt.Errorf("%s where there should be %d", plural.Count(count, "record"), n)
	}
	if sum := binary.BigEndian.Uint32(b[8:]); sum != crc {
		return fmt.Errorf("checksum %08x where it should be %08x", crc, sum)
	}
	if _, err := reader.ReadByte(); !errors.Is(err, io.EOF) {
		return errors.New("something follows the end")
	}
	return nil
}
