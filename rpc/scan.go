package rpc

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
)

// Errors for messages that are refused before they are decoded.
var (
	errTooLarge  = errors.New("rpc: message over the size limit")
	errTooDeep   = errors.New("rpc: message nested too deeply")
	errTooMany   = errors.New("rpc: message has too many elements")
	errMalformed = errors.New("rpc: malformed message")
)

// malformed reports whether err is about invalid data from the peer.
func malformed(err error) bool {
	return errors.Is(err, errTooLarge) || errors.Is(err, errTooDeep) || errors.Is(err, errTooMany) || errors.Is(err, errMalformed)
}

const (
	maxDepth = 32
	// maxElements limits the elements of a request. Without it, a short message with many
	// empty elements could make the decoder allocate much memory.
	maxElements = 128 << 10
	// maxReplyElements limits the elements of a reply.
	maxReplyElements = 16 << 20
)

// scanner finds the end of a msgpack object in a stream of bytes. It does not allocate or
// recurse. It refuses an object as soon as its declared lengths exceed the limit, even if
// the bytes have not arrived. Call reset before each object.
type scanner struct {
	limit    uint64 // maximum size of the object in bytes
	elements uint64 // number of elements that may still follow
	used     uint64 // bytes that were declared or have arrived
	pending  uint64 // objects missing in all open containers; each has at least one byte
	structs  uint64 // memory for the decoded objects, without their bytes
	skip     uint64 // payload bytes of the current object that have not arrived
	depth    int
	left     [maxDepth + 1]uint64 // objects missing in each open container
	head     [9]byte              // an incomplete format byte with its length
	headLen  int
}

// reset prepares the scanner for an object of at most limit bytes and n elements.
func (s *scanner) reset(limit, n int) {
	s.limit, s.elements = uint64(limit), uint64(n)
	s.used, s.structs, s.skip, s.depth, s.headLen = 0, 0, 0, 0, 0
	s.pending = 1
	s.left[0] = 1
}

// feed scans the next bytes. It returns how many of them belong to the object, and
// whether the object is complete.
func (s *scanner) feed(b []byte) (n int, done bool, err error) {
	for n < len(b) {
		if s.skip > 0 {
			k := min(s.skip, uint64(len(b)-n))
			s.skip -= k
			n += int(k)
			if s.skip == 0 && s.pop() {
				return n, true, nil
			}
			continue
		}
		c := b[n]
		if s.headLen > 0 {
			c = s.head[0]
		}
		need := 1 + lengthBytes(c)
		h := b[n:]
		if s.headLen > 0 || len(h) < need {
			k := copy(s.head[s.headLen:need], h)
			s.headLen += k
			n += k
			if s.headLen < need {
				return n, false, nil
			}
			h = s.head[:need]
			s.headLen = 0
		} else {
			n += need
		}
		if err := s.object(c, h[1:need]); err != nil {
			return n, false, err
		}
		if s.skip == 0 && s.pop() {
			return n, true, nil
		}
	}
	return n, false, nil
}

// object handles the start of an object: its format byte c and the length after it.
func (s *scanner) object(c byte, length []byte) error {
	if c == 0xc1 {
		return fmt.Errorf("%w: format byte 0xc1", errMalformed)
	}
	payload, children := extent(c, length)
	if s.elements == 0 {
		return errTooMany
	}
	s.elements--
	s.structs += valueMemory
	if isContainer(c) {
		s.structs += structMemory
	}
	s.used += 1 + uint64(len(length))
	s.pending--
	s.left[s.depth]--
	// Every addend is below 2^34, so nothing overflows.
	if s.used+payload+children+s.pending > s.limit {
		return errTooLarge
	}
	s.used += payload
	s.skip = payload
	if children > 0 {
		if children > s.elements {
			return errTooMany
		}
		if s.depth == maxDepth {
			return errTooDeep
		}
		s.depth++
		s.left[s.depth] = children
		s.pending += children
	}
	return nil
}

// Estimates of the memory for a decoded value, and for a decoded map or list. Without
// them, a short message of empty elements would seem to need almost no memory.
const (
	valueMemory  = 32
	structMemory = 512
)

func isContainer(c byte) bool { return c&0xe0 == 0x80 || c >= 0xdc && c <= 0xdf }
func isMap(c byte) bool       { return c&0xf0 == 0x80 || c == 0xde || c == 0xdf }

// length returns how many bytes the object has at least, by what has arrived.
func (s *scanner) length() int { return int(s.used + s.pending) }

// memory estimates how much memory the object needs, as bytes and decoded, by what has
// arrived.
func (s *scanner) memory() int64 { return int64(2*(s.used+s.pending) + s.structs) }

// pop closes complete containers. It returns whether the whole object is complete.
func (s *scanner) pop() bool {
	for s.left[s.depth] == 0 {
		if s.depth == 0 {
			return true
		}
		s.depth--
	}
	return false
}

// lengthBytes is the number of bytes between the format byte c and the payload.
func lengthBytes(c byte) int {
	switch c {
	case 0xc4, 0xc7, 0xd9:
		return 1
	case 0xc5, 0xc8, 0xda, 0xdc, 0xde:
		return 2
	case 0xc6, 0xc9, 0xdb, 0xdd, 0xdf:
		return 4
	}
	return 0
}

// extent returns the payload bytes and the number of child objects that follow.
func extent(c byte, length []byte) (payload, children uint64) {
	var n uint64
	switch len(length) {
	case 1:
		n = uint64(length[0])
	case 2:
		n = uint64(binary.BigEndian.Uint16(length))
	case 4:
		n = uint64(binary.BigEndian.Uint32(length))
	}
	switch {
	case c < 0x80, c >= 0xe0: // fixint
		return 0, 0
	case c < 0x90: // fixmap
		return 0, 2 * uint64(c&0x0f)
	case c < 0xa0: // fixarray
		return 0, uint64(c & 0x0f)
	case c < 0xc0: // fixraw
		return uint64(c & 0x1f), 0
	}
	switch c {
	case 0xc4, 0xc5, 0xc6, 0xd9, 0xda, 0xdb: // bin, raw
		return n, 0
	case 0xc7, 0xc8, 0xc9: // ext: a type byte, then data
		return n + 1, 0
	case 0xcc, 0xd0:
		return 1, 0
	case 0xcd, 0xd1:
		return 2, 0
	case 0xca, 0xce, 0xd2:
		return 4, 0
	case 0xcb, 0xcf, 0xd3:
		return 8, 0
	case 0xd4, 0xd5, 0xd6, 0xd7, 0xd8: // fixext
		return 1 + 1<<(c-0xd4), 0
	case 0xdc, 0xdd:
		return 0, n
	case 0xde, 0xdf:
		return 0, 2 * n
	}
	return 0, 0 // nil, false, true
}

// readObject appends one object from br to dst. It allocates memory only for bytes that
// have arrived. If it has to wait for the rest of the object, it calls beforeBlock once
// before. It calls keep after each part; if that returns false, it reads the object to its
// end and discards it. Both functions may be nil.
func readObject(br *bufio.Reader, dst []byte, sc *scanner, beforeBlock func(), keep func() bool) ([]byte, error) {
	keeping := true
	for {
		if br.Buffered() == 0 {
			if beforeBlock != nil {
				beforeBlock()
				beforeBlock = nil
			}
			if _, err := br.Peek(1); err != nil {
				return dst, err
			}
		}
		b, _ := br.Peek(br.Buffered())
		n, done, err := sc.feed(b)
		switch {
		case keeping && (keep == nil || keep()):
			dst = append(withRoom(dst, n), b[:n]...)
		case keeping:
			dst, keeping = shed(dst), false
		}
		br.Discard(n) // the bytes are buffered
		if done || err != nil {
			return dst, err
		}
	}
}

// clip cuts s to at most n bytes.
func clip(s string, n int) string {
	if len(s) > n {
		return s[:n] + "..."
	}
	return s
}

// ErrBadObject is wrapped by the error of ScanObject for bytes that it refuses.
var ErrBadObject = errors.New("refused")

// ScanObject is like ReadObject, but returns the bytes of the object, for a caller with a decoder of its own.
// It returns io.EOF only if nothing was read.
func ScanObject(r *bufio.Reader, limit int) ([]byte, error) {
	var sc scanner
	sc.reset(limit, limit)
	b, err := readObject(r, nil, &sc, nil, nil)
	switch {
	case malformed(err):
		err = fmt.Errorf("%w: %w", ErrBadObject, err)
	case len(b) > 0:
		err = unexpected(err)
	}
	return b, err
}
