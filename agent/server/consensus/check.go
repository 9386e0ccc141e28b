package consensus

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// checkSnapshots checks the newest snapshot in dir (DATA/raft) and returns its last index,
// or 0 if there is no snapshot. It passes the first bytes of the state to check. Raft checks
// the rest when it opens the snapshot.
func checkSnapshots(dir string, check func(head []byte) error) (uint64, error) {
	newest, term, index, err := newestSnapshot(dir)
	if newest == "" {
		return 0, err
	}
	file := filepath.Join(dir, snapshotDir, newest, "meta.json")
	b, err := os.ReadFile(file)
	if err != nil {
		return 0, corrupt(dir, file, "%v", err)
	}
	var meta raft.SnapshotMeta
	if err := json.Unmarshal(b, &meta); err != nil {
		return 0, corrupt(dir, file, "%v", err)
	}
	switch {
	case meta.Version < raft.SnapshotVersionMin || meta.Version > raft.SnapshotVersionMax:
		return 0, fmt.Errorf("consensus: %s has format %d, and this agent reads %d to %d", file, meta.Version, raft.SnapshotVersionMin, raft.SnapshotVersionMax)
	case meta.ID != newest || meta.Index != index || meta.Term != term:
		return 0, corrupt(dir, file, "it is not the description of this snapshot")
	}
	state := filepath.Join(dir, snapshotDir, newest, "state.bin")
	head, err := firstBytes(state, 16)
	if err != nil {
		return 0, corrupt(dir, state, "%v", err)
	}
	if err := check(head); err != nil {
		return 0, unreadable(state, err)
	}
	return index, nil
}

// newestSnapshot returns the name of the snapshot in dir (DATA/raft) that Raft would use, or "" if there is none.
func newestSnapshot(dir string) (newest string, term, index uint64, err error) {
	entries, err := os.ReadDir(filepath.Join(dir, snapshotDir)) // in the order of their names
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", 0, 0, fmt.Errorf("consensus: %w", err)
	}
	for _, e := range entries {
		if t, i, ok := snapshotName(e.Name()); e.IsDir() && ok && (t > term || t == term && i >= index) {
			newest, term, index = e.Name(), t, i
		}
	}
	return newest, term, index, nil
}

// NewestSnapshot returns the state of the newest snapshot below dataDir, or nil if there is none. The caller
// closes it.
func NewestSnapshot(dataDir string) (io.ReadCloser, error) {
	dir := filepath.Join(dataDir, "raft")
	newest, _, _, err := newestSnapshot(dir)
	if newest == "" {
		return nil, err
	}
	f, err := os.Open(filepath.Join(dir, snapshotDir, newest, "state.bin"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil // New reports the damage
	}
	return f, err
}

// firstBytes reads up to n bytes of a file.
func firstBytes(file string, n int) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, n)
	n, err = io.ReadFull(f, b)
	return b[:n], ignoreEOF(err)
}

// snapshotName parses the name of a snapshot, "term-index-milliseconds".
func snapshotName(name string) (term, index uint64, ok bool) {
	parts := strings.Split(name, "-")
	if len(parts) != 3 {
		return 0, 0, false
	}
	term, err1 := strconv.ParseUint(parts[0], 10, 64)
	index, err2 := strconv.ParseUint(parts[1], 10, 64)
	_, err3 := strconv.ParseUint(parts[2], 10, 64)
	return term, index, errors.Join(err1, err2, err3) == nil
}

// checkWAL reads the whole log in dir/wal and returns an error if it is damaged. A write
// that was cut off when the machine stopped is not damage. A missing file is, and so is a
// batch with a wrong checksum before a good batch.
//
// newest is the last index of the newest snapshot. If there is a snapshot, there must be a
// log. checkWAL passes the commands after newest to check, because they have yet to be
// applied.
//
// The library checks only the end of the log, and would apply a damaged entry. What it offers to
// others cannot do this, either: segment.Filer reads entries without their checksums, except for the
// last batch. So checkWAL knows the format of its files. Reading a gigabyte here takes less than a
// tenth of the time in which Raft then reads it.
func checkWAL(dir string, newest uint64, check func(entry []byte) error) error {
	path := filepath.Join(dir, walDir)
	files, err := filepath.Glob(filepath.Join(path, "*.wal"))
	if err != nil {
		return err
	}
	meta := filepath.Join(path, metadb.FileName)
	if _, err := os.Stat(meta); errors.Is(err, os.ErrNotExist) {
		if len(files) > 0 || newest > 0 {
			return corrupt(dir, meta, "it is missing")
		}
		return nil
	}
	segments, err := readSegments(dir, meta)
	if err != nil {
		return err
	}
	for i, si := range segments {
		file := filepath.Join(path, segment.FileName(si))
		tail := si.SealTime.IsZero()
		if i > 0 && si.BaseIndex != segments[i-1].MaxIndex+1 {
			return corrupt(dir, meta, "its list of files has a hole before entry %d", si.BaseIndex)
		}
		what, err := checkSegment(file, si, func(index uint64, kind raft.LogType, data []byte) error {
			if kind != raft.LogCommand || index <= newest {
				return nil
			}
			if err := check(data); err != nil {
				return unreadable(fmt.Sprintf("log entry %d in %s", index, file), err)
			}
			return nil
		})
		switch {
		case errors.Is(err, os.ErrNotExist) && tail:
			// The library lists a new file before it creates it. checkEnd finds a tail
			// that was lost later.
		case errors.Is(err, os.ErrNotExist):
			return corrupt(dir, file, "it is missing")
		case err != nil:
			return err
		case what != "":
			return corrupt(dir, file, "%s", what)
		}
	}
	return nil
}

// lockWait is how long readSegments waits for the lock of another process. Without this
// limit the library would wait forever.
const lockWait = time.Second

// readSegments reads the list of the log's files from the file meta.
func readSegments(dir, meta string) (_ []types.SegmentInfo, err error) {
	defer func() {
		if p := recover(); p != nil { // bbolt panics on some damaged pages
			err = corrupt(dir, meta, "%v", p)
		}
	}()
	db, err := bbolt.Open(meta, 0o600, &bbolt.Options{ReadOnly: true, Timeout: lockWait})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, fmt.Errorf("consensus: %s is %w", meta, ErrInUse)
	}
	if err != nil {
		return nil, corrupt(dir, meta, "%v", err)
	}
	defer db.Close()
	var state types.PersistentState
	err = db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte(metadb.MetaBucket))
		if b == nil || tx.Bucket([]byte(metadb.StableBucket)) == nil {
			return errors.New("it lacks a part")
		}
		raw := b.Get([]byte(metadb.MetaKey))
		if raw == nil {
			return nil
		}
		return json.Unmarshal(raw, &state)
	})
	if err != nil {
		return nil, corrupt(dir, meta, "%v", err)
	}
	return state.Segments, nil
}

// A file of the log has a header of 32 bytes, then frames, then zeros. See segment/format.go
// in raft-wal. A frame has a header of 8 bytes, a payload, and zeros up to the next multiple
// of 8. The header of a frame is its type, 3 zeros, and the length of the payload. A commit
// frame ends a batch. It has no payload, and has the CRC-32C of the batch instead of a
// length.
const (
	fileHeader  = 32
	frameHeader = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// frame parses the header of a frame. It returns false if h cannot be a header.
func frame(h []byte) (kind byte, n uint32, ok bool) {
	if h[1]|h[2]|h[3] != 0 {
		return 0, 0, false
	}
	n = binary.LittleEndian.Uint32(h[4:8])
	return h[0], n, h[0] >= segment.FrameEntry && h[0] <= segment.FrameCommit
}

// padded returns the length of a payload of n bytes with the zeros that follow it.
func padded(n uint32) int64 { return (int64(n) + 7) &^ 7 }

// checkSegment reads one file of the log. If the file is damaged, it returns a description
// of the damage. Otherwise it returns the first error of check about an entry.
func checkSegment(file string, si types.SegmentInfo, check entryCheck) (what string, err error) {
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	s := newScan(bufio.NewReaderSize(f, 1<<20), st.Size(), check)
	if err = s.readFile(); err == nil {
		if si.SealTime.IsZero() {
			what, err = s.judgeTail(f, st.Size())
		} else {
			what, err = s.judgeComplete(f, si)
		}
	}
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	return what, s.refused
}

// entryCheck returns an error if the state machine cannot apply an entry. data may lack its
// end.
type entryCheck func(index uint64, kind raft.LogType, data []byte) error

// scan reads the batches of a file, up to the first that is not good: its checksum is wrong,
// or its end is missing.
type scan struct {
	r     io.Reader
	size  int64
	check entryCheck
	buf   []byte

	// These fields are about the good batches.
	offsets []uint32 // offsets of the entries
	indexAt int64    // offset of the payload of the index block; 0 if there is none
	end     int64    // offset of the end of the last one; 0 if there is none
	refused error    // first error of check
}

func newScan(r io.Reader, size int64, check entryCheck) *scan {
	return &scan{r: r, size: size, check: check, buf: make([]byte, 64<<10)}
}

func (s *scan) readFile() error {
	header := s.buf[:fileHeader]
	if _, err := io.ReadFull(s.r, header); err != nil {
		return ignoreEOF(err)
	}
	crc := crc32.Checksum(header, castagnoli) // it belongs to the first batch
	good, err := s.readBatch(fileHeader, crc)
	for good {
		good, err = s.readBatch(s.end, 0)
	}
	return err
}

// readBatch reads the batch at the offset at, and reports whether it is good. crc is the
// checksum of the bytes before it that belong to it.
func (s *scan) readBatch(at int64, crc uint32) (good bool, err error) {
	entries, indexAt, refused := len(s.offsets), s.indexAt, s.refused
	defer func() {
		if !good {
			s.offsets, s.indexAt, s.refused = s.offsets[:entries], indexAt, refused
		}
	}()
	for {
		h := s.buf[:frameHeader]
		if _, err := io.ReadFull(s.r, h); err != nil {
			return false, ignoreEOF(err)
		}
		kind, n, ok := frame(h)
		at += frameHeader
		switch {
		case !ok || kind != segment.FrameCommit && at+padded(n) > s.size:
			return false, nil
		case kind == segment.FrameCommit:
			if n != crc {
				return false, nil
			}
			s.end = at
			return true, nil
		case kind == segment.FrameEntry:
			s.offsets = append(s.offsets, uint32(at-frameHeader))
		default:
			s.indexAt = at
		}
		crc = crc32.Update(crc, castagnoli, h)
		for left := padded(n); left > 0; {
			p := s.buf[:min(left, int64(len(s.buf)))]
			if _, err := io.ReadFull(s.r, p); err != nil {
				return false, ignoreEOF(err)
			}
			crc = crc32.Update(crc, castagnoli, p)
			if kind == segment.FrameEntry && left == padded(n) && s.refused == nil {
				if index, kind, data, whole := startOfEntry(p, n); whole {
					s.refused = s.check(index, kind, data)
				}
			}
			left -= int64(len(p))
		}
		at += padded(n)
	}
}

// endOfEntry is the most that follows the data of an entry without extensions: their length, and a time.
const endOfEntry = 1 + 16

// startOfEntry decodes the beginning of an entry of size bytes, in the format of codec.go in raft-wal. whole is
// false if the entry has extensions: its data may then be a piece of a command, which begins with any byte.
func startOfEntry(b []byte, size uint32) (index uint64, kind raft.LogType, data []byte, whole bool) {
	left := uint64(size)
	var fields [4]uint64 // index, term, type, length of the data
	for i := range fields {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return 0, 0, nil, true
		}
		fields[i], b, left = v, b[n:], left-uint64(n)
	}
	return fields[0], raft.LogType(fields[2]), b[:min(fields[3], uint64(len(b)))], left <= fields[3]+endOfEntry
}

func ignoreEOF(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return nil
	}
	return err
}

// judgeComplete describes the damage to a file that the log has completed. It must have all
// its entries in good batches, and a correct index block.
func (s *scan) judgeComplete(f io.ReaderAt, si types.SegmentInfo) (string, error) {
	next := si.BaseIndex + uint64(len(s.offsets))
	switch {
	case next <= si.MaxIndex:
		return fmt.Sprintf("entry %d, or one written together with it, is damaged or missing", next), nil
	case s.indexAt != int64(si.IndexStart):
		return "its index block is damaged or missing", nil
	}
	index := make([]byte, 4*len(s.offsets))
	if _, err := f.ReadAt(index, s.indexAt); err != nil {
		return "its index block is cut off", ignoreEOF(err)
	}
	for i, offset := range s.offsets {
		if binary.LittleEndian.Uint32(index[4*i:]) != offset {
			return fmt.Sprintf("its index block is wrong about entry %d", si.BaseIndex+uint64(i)), nil
		}
	}
	return "", nil
}

// judgeTail describes the damage to the last file of the log. A write that was cut off is
// not damage, because nobody was told that these bytes were written. It leaves at most one
// commit frame behind the good batches, and no good batch after it.
func (s *scan) judgeTail(f io.ReaderAt, size int64) (string, error) {
	from := max(s.end, fileHeader)
	used, err := lastByte(f, from, size)
	if err != nil || used <= from {
		return "", err
	}
	rest := make([]byte, used-from)
	if _, err := f.ReadAt(rest, from); err != nil {
		return "", err
	}
	after := newScan(nil, 0, func(uint64, raft.LogType, []byte) error { return nil })
	for at := frameHeader; at < len(rest); at += frameHeader {
		kind, _, ok := frame(rest[at-frameHeader:])
		if at > frameHeader && !(ok && kind == segment.FrameCommit) {
			continue // a batch begins after a commit frame, even after a damaged one
		}
		after.r, after.size = bytes.NewReader(rest[at:]), int64(len(rest)-at)
		if good, err := after.readBatch(0, 0); good && len(after.offsets) > 0 || err != nil {
			return fmt.Sprintf("its batches are good up to byte %d, and there is another good one at byte %d", from, from+int64(at)), err
		}
	}
	return "", nil
}

var zeros [64 << 10]byte

// lastByte returns the offset of the end of the last byte that is not zero, rounded up to a
// frame. It returns from if there are only zeros.
func lastByte(f io.ReaderAt, from, size int64) (int64, error) {
	last := from
	buf := make([]byte, len(zeros))
	for at := from; at < size; at += int64(len(buf)) {
		b := buf[:min(int64(len(buf)), size-at)]
		if n, err := f.ReadAt(b, at); err != nil && (err != io.EOF || n < len(b)) {
			return 0, err
		}
		if !bytes.Equal(b, zeros[:len(b)]) {
			last = at + int64(len(bytes.TrimRight(b, "\x00")))
		}
	}
	return min((last+frameHeader-1)&^(frameHeader-1), size), nil
}
