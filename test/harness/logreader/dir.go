package logreader

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/encoding/protowire"
)

// ErrNoLog says that no server has written into a directory.
var ErrNoLog = errors.New("there is no Raft log")

// Dir checks the log and all snapshots in the data_dir of a server that does not run.
func (r Reader) Dir(dataDir string) error {
	dir := filepath.Join(dataDir, "raft")
	l := &log{Reader: r}
	read := readBolt // if there is a raft.db, servers do not look at wal
	path := filepath.Join(dir, "raft.db")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		read, path = readWAL, filepath.Join(dir, "wal")
		if _, err := os.Stat(filepath.Join(path, "wal-meta.db")); errors.Is(err, fs.ErrNotExist) {
			return ErrNoLog
		}
	}
	var all findings
	err := read(path, func(e *raft.Log) { all.add(fmt.Sprintf("entry %d", e.Index), l.add(e)) })
	errs := []error{each(path, all.err()), each(path, err)}
	snapshots, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin"))
	if err != nil {
		return err
	}
	for _, state := range snapshots {
		if strings.HasSuffix(filepath.Dir(state), ".tmp") { // the server ended while it wrote it
			continue
		}
		errs = append(errs, each(filepath.Dir(state), l.snapshot(filepath.Dir(state))))
	}
	return errors.Join(errs...)
}

// readWAL calls add for every entry of a log in the folder wal.
func readWAL(path string, add func(*raft.Log)) error {
	w, err := wal.Open(path, wal.WithLogger(hclog.NewNullLogger()))
	if err != nil {
		return err
	}
	defer w.Close()
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	last, err := w.LastIndex()
	if err != nil {
		return err
	}
	for i := first; i <= last && i > 0; i++ {
		var entry raft.Log
		if err := w.GetLog(i, &entry); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		add(&entry)
	}
	return nil
}

// readBolt calls add for every entry of a log in the file raft.db.
func readBolt(path string, add func(*raft.Log)) error {
	db, err := bolt.Open(path, 0, &bolt.Options{ReadOnly: true, Timeout: 10 * time.Second})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(func(tx *bolt.Tx) error {
		logs := tx.Bucket([]byte("logs"))
		if logs == nil {
			return errors.New("no bucket logs")
		}
		return logs.ForEach(func(key, value []byte) error {
			if len(key) != 8 {
				return fmt.Errorf("key %x", key)
			}
			var b boltLog
			d := &decoder{b: value}
			if err := d.end(d.read(&b)); err != nil {
				return fmt.Errorf("entry %d: %w", binary.BigEndian.Uint64(key), err)
			}
			if b.Index != binary.BigEndian.Uint64(key) {
				return fmt.Errorf("entry %d has the key %x", b.Index, key)
			}
			add(&raft.Log{Index: b.Index, Term: b.Term, Type: raft.LogType(b.Type), Data: b.Data, Extensions: b.Extensions})
			return nil
		})
	})
}

// log is what has been read of a log.
type log struct {
	Reader
	index, term uint64
	format2     uint64                    // the first entry in the format of Consul
	pieces      map[uint64]map[int][]byte // of large commands, by their number
	bootstrap   uint64                    // the first entry that makes a management token
}

// pieceSize is the size above which the command of a key is cut.
const pieceSize = 512 << 10

// underWay is how many entries can have been encoded, and not yet been appended, when the format changes.
const underWay = 100

// checkpoint begins the Extensions of an entry that the log verifier writes.
const checkpoint = 0xafd1f9d60392a503

func (l *log) add(e *raft.Log) error {
	if e.Term < l.term {
		return fmt.Errorf("term %d comes after %d", e.Term, l.term)
	}
	if e.Term != l.term {
		l.pieces = map[uint64]map[int][]byte{}
	}
	if e.Index != l.index+1 { // another snapshot has been restored here
		l.bootstrap = 0
	}
	l.index, l.term = e.Index, e.Term
	switch e.Type {
	case raft.LogNoop, raft.LogBarrier:
		if len(e.Data) > 0 {
			return fmt.Errorf("%s with data", e.Type)
		}
		return nil
	case raft.LogConfiguration:
		d := &decoder{b: e.Data}
		return each(e.Type.String(), d.end(d.read(new(configuration))))
	case raft.LogCommand:
		return l.command(e)
	}
	return fmt.Errorf("unknown type %d of a raft entry", e.Type)
}

func (l *log) command(e *raft.Log) error {
	data := e.Data
	isCheckpoint := len(e.Extensions) == 24 && binary.LittleEndian.Uint64(e.Extensions) == checkpoint
	if len(e.Extensions) > 0 && !isCheckpoint {
		whole, err := l.join(e)
		if err != nil || whole == nil {
			return err
		}
		data = whole
	}
	if l.Before && len(data) > 1 && data[1] == 1 {
		if l.format2 > 0 && e.Index > l.format2+underWay {
			return fmt.Errorf("is in the format of an older release, and entry %d is in that of Consul", l.format2)
		}
		return nil
	}
	if l.format2 == 0 {
		l.format2 = e.Index
	}
	if len(e.Extensions) == 0 && len(data) > pieceSize && data[0] == 2 {
		return fmt.Errorf("KVS: %d bytes in one piece", len(data))
	}
	v, err := l.entry(data)
	if _, ok := v.(*bootstrapRequest); ok && l.bootstrap == 0 {
		l.bootstrap = e.Index
	}
	return err
}

// join keeps a piece of a large command. It returns the command when it has all pieces.
func (l *log) join(e *raft.Log) ([]byte, error) {
	op, err := readPiece(e.Extensions)
	if err != nil {
		return nil, err
	}
	if op.pieces < 2 || op.sequence >= op.pieces {
		return nil, fmt.Errorf("piece %d of %d", op.sequence, op.pieces)
	}
	isLast := op.sequence == op.pieces-1
	tooShort := !isLast && len(e.Data) < pieceSize
	if len(e.Data) > pieceSize || tooShort || len(e.Data) == 0 {
		return nil, fmt.Errorf("piece %d of %d has %d bytes", op.sequence, op.pieces, len(e.Data))
	}
	if op.sequence == 0 && e.Data[0] != 2 {
		return nil, fmt.Errorf("a command of type %d in pieces", e.Data[0])
	}
	all := l.pieces[op.number]
	if all == nil {
		all = map[int][]byte{}
		l.pieces[op.number] = all
	}
	all[int(op.sequence)] = e.Data
	if len(all) < int(op.pieces) {
		return nil, nil
	}
	delete(l.pieces, op.number)
	var whole []byte
	for i := range len(all) {
		whole = append(whole, all[i]...)
	}
	return whole, nil
}

// piece says which part of a large command an entry is.
type piece struct{ number, sequence, pieces uint64 }

func readPiece(b []byte) (piece, error) {
	var fields [4]uint64
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 || number > 3 || kind != protowire.VarintType {
			return piece{}, fmt.Errorf("Extensions: %x is neither a piece of a command nor a checkpoint", b)
		}
		v, m := protowire.ConsumeVarint(b[n:])
		if m < 0 {
			return piece{}, fmt.Errorf("Extensions: %w", protowire.ParseError(m))
		}
		fields[number] = v
		b = b[n+m:]
	}
	return piece{fields[1], fields[2], fields[3]}, nil
}

// snapshotMeta is the file meta.json of a snapshot.
type snapshotMeta struct {
	Version            int
	ID                 string
	Index, Term        uint64
	Peers              []byte
	Configuration      raft.Configuration
	ConfigurationIndex uint64
	Size               int64
	CRC                []byte
}

func (l *log) snapshot(dir string) error {
	b, err := os.ReadFile(filepath.Join(dir, "meta.json"))
	if err != nil {
		return err
	}
	var meta snapshotMeta
	strict := json.NewDecoder(bytes.NewReader(b))
	strict.DisallowUnknownFields()
	if err := strict.Decode(&meta); err != nil {
		return fmt.Errorf("meta.json: %w", err)
	}
	state, err := os.ReadFile(filepath.Join(dir, "state.bin"))
	if err != nil {
		return err
	}
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	sum.Write(state)
	if meta.Version != 1 || meta.Size != int64(len(state)) || !bytes.Equal(meta.CRC, sum.Sum(nil)) {
		return fmt.Errorf("meta.json: Version %d, Size %d, CRC %s do not fit to state.bin",
			meta.Version, meta.Size, base64.StdEncoding.EncodeToString(meta.CRC))
	}
	if l.Before && isBefore(state) {
		return nil
	}
	s, err := l.Reader.snapshot(state)
	if err != nil {
		return err
	}
	if s.LastIndex > meta.Index {
		return fmt.Errorf("state.bin: LastIndex is %d, and the snapshot is of %d", s.LastIndex, meta.Index)
	}
	if l.bootstrap > 0 && l.bootstrap <= s.LastIndex && s.indexes["acl-token-bootstrap"] == 0 {
		return fmt.Errorf("state.bin: no index record acl-token-bootstrap: anybody could make a management token once more")
	}
	return nil
}
