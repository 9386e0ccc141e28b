package storage

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// This file parses the files of raft-wal, to verify them. See segment/format.go in raft-wal.
//
// A file (a segment) has a header of 32 bytes, then frames, then zeros. A frame has a header of 8 bytes, a payload, and
// zeros up to the next multiple of 8. The header of a frame is its type, 3 zeros, and the length of the payload. A
// commit frame ends a batch. It has no payload, and has the CRC-32C of the batch instead of a length. A full file is
// sealed with an index block, which has the offsets of its entries. The last file, which is not sealed, is the tail.
const (
	fileHeader  = 32
	frameHeader = 8
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// parseFrameHeader parses the header of a frame. n is the length of the payload, or the checksum in a commit frame. ok
// is false if h cannot be a header.
func parseFrameHeader(h []byte) (kind byte, n uint32, ok bool) {
	if h[1]|h[2]|h[3] != 0 {
		return 0, 0, false
	}
	n = binary.LittleEndian.Uint32(h[4:8])
	return h[0], n, h[0] >= segment.FrameEntry && h[0] <= segment.FrameCommit
}

// padded returns the length of a payload of n bytes with the zeros that follow it.
func padded(n uint32) int64 { return (int64(n) + 7) &^ 7 }

// checkSegment reads one file of the log. If the file is damaged, problem describes the damage. err is a read error, or
// the first error that check has returned for an entry.
func checkSegment(file string, si types.SegmentInfo, check entryCheck) (problem string, err error) {
	f, err := os.Open(file)
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	return checkOpenSegment(f, st.Size(), si, check)
}

// checkOpenSegment is checkSegment for a file that is open.
func checkOpenSegment(f io.ReaderAt, size int64, si types.SegmentInfo, check entryCheck) (problem string, err error) {
	s, err := scanSegment(f, si, size, check)
	if err == nil {
		if isTail := si.SealTime.IsZero(); isTail {
			problem, err = s.tailDamage(f)
		} else {
			problem, err = s.sealedDamage(f, si)
		}
	}
	if err != nil {
		return "", fmt.Errorf("consensus: %w", err)
	}
	return problem, s.checkErr
}

// scanSegment reads the good batches of a file that has at most size bytes.
func scanSegment(f io.ReaderAt, si types.SegmentInfo, size int64, check entryCheck) (*scan, error) {
	s := newScan(bufio.NewReaderSize(io.NewSectionReader(f, 0, size), min(int(si.SizeLimit), 1<<20)), size, check)
	return s, s.readFile()
}

func acceptAny(uint64, raft.LogType, []byte) error { return nil }

// entryCheck returns an error if the state machine cannot apply an entry. data may be only the beginning of the entry's
// data.
type entryCheck func(index uint64, kind raft.LogType, data []byte) error

// scan reads the batches of a file, up to the first bad one. A batch is good if it is complete and its checksum is
// right.
type scan struct {
	r     io.Reader
	size  int64
	check entryCheck
	buf   []byte

	// These fields are about the good batches.
	layout
	checkErr error // first error of check
}

// layout describes the good batches of a file.
type layout struct {
	entries   []entryFrame
	indexAt   int64 // offset of the payload of the index block; 0 if there is none
	lastBatch int64 // offset of the last batch
	end       int64 // offset of the end of the last batch; 0 if there is none
}

// entryFrame says where an entry is in its file, and has the CRC-32C of its payload and padding.
type entryFrame struct{ offset, size, crc uint32 }

func newScan(r io.Reader, size int64, check entryCheck) *scan {
	return &scan{r: r, size: size, check: check, buf: make([]byte, 16<<10)}
}

func (s *scan) readFile() error {
	header := s.buf[:fileHeader]
	if _, err := io.ReadFull(s.r, header); err != nil {
		return ignoreEOF(err)
	}
	crc := crc32.Checksum(header, castagnoli) // the checksum of the first batch includes the file header
	good, err := s.readBatch(fileHeader, crc)
	for good {
		good, err = s.readBatch(s.end, 0)
	}
	return err
}

// readBatch reads the batch at this position of the file, and reports whether it is good. crc is the initial value of the checksum.
// If the batch is bad, readBatch leaves the layout as it was.
func (s *scan) readBatch(position int64, crc uint32) (good bool, err error) {
	entryCount, indexAt, checkErr := len(s.entries), s.indexAt, s.checkErr
	defer func() {
		if !good {
			s.entries, s.indexAt, s.checkErr = s.entries[:entryCount], indexAt, checkErr
		}
	}()
	for {
		h := s.buf[:frameHeader]
		if _, err := io.ReadFull(s.r, h); err != nil {
			return false, ignoreEOF(err)
		}
		kind, n, ok := parseFrameHeader(h)
		position += frameHeader
		switch {
		case !ok:
			return false, nil
		case kind != segment.FrameCommit && position+padded(n) > s.size: // the payload would end after the file
			return false, nil
		case kind == segment.FrameCommit:
			if storedCRC := n; storedCRC != crc {
				return false, nil
			}
			s.lastBatch, s.end = s.end, position
			return true, nil
		case kind == segment.FrameEntry:
			s.entries = append(s.entries, entryFrame{offset: uint32(position - frameHeader), size: n})
		default: // segment.FrameIndex
			s.indexAt = position
		}
		crc = crc32.Update(crc, castagnoli, h)
		crc, err = s.readPayload(kind, n, crc)
		if err != nil {
			return false, ignoreEOF(err)
		}
		position += padded(n)
	}
}

// readPayload reads the payload and the padding of a frame in pieces, and returns batchCRC updated with these bytes. If the frame
// is an entry, it must be the last of s.entries. readPayload then also computes the entry's own checksum, and calls s.check, for
// which the first piece is enough.
func (s *scan) readPayload(kind byte, size, batchCRC uint32) (uint32, error) {
	for remaining := padded(size); remaining > 0; {
		isFirstPiece := remaining == padded(size)
		piece := s.buf[:min(remaining, int64(len(s.buf)))]
		if _, err := io.ReadFull(s.r, piece); err != nil {
			return 0, err
		}
		remaining -= int64(len(piece))
		batchCRC = crc32.Update(batchCRC, castagnoli, piece)
		if kind != segment.FrameEntry {
			continue
		}
		entry := &s.entries[len(s.entries)-1]
		entry.crc = crc32.Update(entry.crc, castagnoli, piece)
		if isFirstPiece && s.checkErr == nil {
			if index, logType, data, isWholeCommand := parseEntryStart(piece, size); isWholeCommand {
				s.checkErr = s.check(index, logType, data)
			}
		}
	}
	return batchCRC, nil
}

// maxEntryTrailer is the largest number of bytes that follow the data of an entry without extensions: the length of the
// empty extensions, and a timestamp.
const maxEntryTrailer = 1 + 16

// parseEntryStart decodes the beginning of an entry of size bytes, in the format of codec.go in raft-wal. isWholeCommand is false
// if the entry has extensions. Its data may then be one chunk of a large command, which cannot be checked on its own. An entry
// that cannot be decoded is returned with index 0 and no data.
func parseEntryStart(b []byte, size uint32) (index uint64, kind raft.LogType, data []byte, isWholeCommand bool) {
	remaining := uint64(size)
	var fields [4]uint64 // index, term, type, length of the data
	for i := range fields {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return 0, 0, nil, true
		}
		fields[i] = v
		b = b[n:]
		remaining -= uint64(n)
	}
	index, kind, dataSize := fields[0], raft.LogType(fields[2]), fields[3]
	hasExtensions := remaining > dataSize+maxEntryTrailer
	return index, kind, b[:min(dataSize, uint64(len(b)))], !hasExtensions
}

func ignoreEOF(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return nil
	}
	return err
}

// sealedDamage describes the damage to a sealed file, or returns "". The file must have all its entries in good
// batches, and a correct index block.
func (s *scan) sealedDamage(f io.ReaderAt, si types.SegmentInfo) (string, error) {
	next := si.BaseIndex + uint64(len(s.entries))
	switch {
	case next <= si.MaxIndex:
		return fmt.Sprintf("entry %d, or one written together with it, is damaged or missing", next), nil
	case s.indexAt != int64(si.IndexStart):
		return "its index block is damaged or missing", nil
	}
	index := make([]byte, 4*len(s.entries))
	if _, err := f.ReadAt(index, s.indexAt); err != nil {
		return "its index block is cut off", ignoreEOF(err)
	}
	for i, entry := range s.entries {
		if binary.LittleEndian.Uint32(index[4*i:]) != entry.offset {
			return fmt.Sprintf("its index block is wrong about entry %d", si.BaseIndex+uint64(i)), nil
		}
	}
	return "", nil
}

// tailDamage describes the damage to the last file of the log, or returns "". A torn write is not damage, because it
// was never acknowledged. It leaves at most one commit frame after the good batches, and no good batch after that
// frame. So tailDamage searches the rest of the file for a good batch.
func (s *scan) tailDamage(f io.ReaderAt) (string, error) {
	goodEnd := max(s.end, fileHeader)
	dataEnd, err := endOfData(f, goodEnd)
	if err != nil || dataEnd <= goodEnd {
		return "", err
	}
	rest := make([]byte, dataEnd-goodEnd)
	if _, err := f.ReadAt(rest, goodEnd); err != nil {
		return "", err
	}
	restScan := newScan(nil, 0, acceptAny)
	for offset := frameHeader; offset < len(rest); offset += frameHeader {
		kind, _, ok := parseFrameHeader(rest[offset-frameHeader:])
		// A batch begins after a commit frame. The first frame may be a commit frame that is too damaged to parse.
		followsCommit := ok && kind == segment.FrameCommit
		followsFirstFrame := offset == frameHeader
		if !followsFirstFrame && !followsCommit {
			continue
		}
		restScan.r, restScan.size = bytes.NewReader(rest[offset:]), int64(len(rest)-offset)
		good, err := restScan.readBatch(0, 0)
		foundEntries := good && len(restScan.entries) > 0
		if foundEntries || err != nil {
			return fmt.Sprintf("its batches are good up to byte %d, and there is another good one at byte %d", goodEnd, goodEnd+int64(offset)), err
		}
	}
	return "", nil
}

var zeros [64 << 10]byte

// endOfData returns the offset after the last byte that is not zero, rounded up to a multiple of 8. It reads from startOffset
// on, and returns startOffset if there are only zeros.
func endOfData(f io.ReaderAt, startOffset int64) (int64, error) {
	dataEnd := startOffset
	buf := make([]byte, len(zeros))
	for offset := startOffset; ; {
		n, err := f.ReadAt(buf, offset)
		if b := buf[:n]; !bytes.Equal(b, zeros[:n]) {
			dataEnd = offset + int64(len(bytes.TrimRight(b, "\x00")))
		}
		offset += int64(n)
		if err != nil {
			return min((dataEnd+frameHeader-1)&^(frameHeader-1), offset), ignoreEOF(err)
		}
	}
}
