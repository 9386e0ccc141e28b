package codec

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"lictor/rpc/internal/buffer"
)

// This file finds the end of a msgpack object and checks its size, depth and number of elements, before the decoder sees it.
// The decoder can then trust the lengths that a peer has declared.

// Errors for messages that are refused before they are decoded.
var (
	ErrTooLarge  = errors.New("rpc: message over the size limit")
	ErrTooDeep   = errors.New("rpc: message nested too deeply")
	ErrTooMany   = errors.New("rpc: message has too many elements")
	ErrMalformed = errors.New("rpc: malformed message")
)

// OverLimit reports whether err means that a message exceeds a limit. The end of such a message can still be found: see Codec.SkipRest.
func OverLimit(err error) bool {
	return errors.Is(err, ErrTooLarge) || errors.Is(err, ErrTooDeep) || errors.Is(err, ErrTooMany)
}

// Malformed reports whether err is about invalid data from the peer.
func Malformed(err error) bool { return OverLimit(err) || errors.Is(err, ErrMalformed) }

const (
	// MaxDepth limits the nesting of a request.
	MaxDepth = 32
	// maxElements limits the elements of a request. Without it, a short message with many
	// empty elements could make the decoder allocate much memory. See also RequestElements.
	maxElements = 128 << 10
	// A reply may have one element for every bytesPerElement of its size limit, and at least minReplyElements. Real data has fewer.
	bytesPerElement  = 4
	minReplyElements = 16 << 20
	// maxSkipped is the size of the largest message that Codec.SkipRest reads to its end, in bytes.
	maxSkipped = 1 << 30
)

// scanner finds the end of a msgpack object in a stream of bytes. It does not allocate or
// recurse. It refuses an object as soon as its declared lengths exceed the limit, even if
// the bytes have not arrived. Call reset before each object.
type scanner struct {
	limit    uint64 // maximum size of the object in bytes
	elements uint64 // maximum number of elements
	anyDepth bool   // the depth of nesting is not limited
	expected int    // the size that the sender has announced, or 0

	begun   uint64 // elements whose format byte has arrived
	used    uint64 // bytes that were declared or have arrived
	pending uint64 // objects missing in all open containers; each has at least one byte
	structs uint64 // estimated memory for the decoded objects, without their payload
	skip    uint64 // payload bytes of the current object that have not arrived
	depth   int
	left    [MaxDepth + 1]uint64 // objects missing in each open container
	head    [9]byte              // a format byte and its length bytes, while only headLen of them have arrived
	headLen int
}

// reset prepares the scanner for an object of at most limit bytes, n elements and maxDepth levels.
func (s *scanner) reset(limit, n int) {
	s.limit, s.elements, s.anyDepth, s.expected = uint64(limit), uint64(n), false, 0
	s.begun, s.used, s.structs, s.skip, s.depth, s.headLen = 0, 0, 0, 0, 0, 0
	s.pending = 1
	s.left[0] = 1
}

// complete reports whether the whole object has arrived.
func (s *scanner) complete() bool { return s.pending == 0 && s.skip == 0 }

// feed scans the next bytes. It returns how many of them belong to the object, and whether the object is complete.
func (s *scanner) feed(b []byte) (n int, done bool, err error) {
	for n < len(b) {
		if s.skip > 0 {
			k := min(s.skip, uint64(len(b)-n))
			s.skip -= k
			n += int(k)
			if s.complete() {
				return n, true, nil
			}
			continue
		}
		// An element begins with a head: its format byte and the bytes of its length. If the head is split between two calls of feed,
		// its parts are collected in s.head.
		c := b[n]
		if s.headLen > 0 {
			c = s.head[0]
		}
		headSize := 1 + lengthBytes(c)
		h := b[n:]
		if s.headLen > 0 || len(h) < headSize {
			k := copy(s.head[s.headLen:headSize], h)
			s.headLen += k
			n += k
			if s.headLen < headSize {
				return n, false, nil
			}
			h = s.head[:headSize]
			s.headLen = 0
		} else {
			n += headSize
		}
		if err := s.object(c, h[1:headSize]); err != nil {
			return n, false, err
		}
		if s.complete() {
			return n, true, nil
		}
	}
	return n, false, nil
}

// object handles the start of an object: its format byte c and the length after it. It counts the object
// before it applies the limits, so that Codec.SkipRest can go on after a refusal.
func (s *scanner) object(c byte, length []byte) error {
	if c == 0xc1 { // the only byte that msgpack does not use
		return fmt.Errorf("%w: format byte 0xc1", ErrMalformed)
	}
	payload, children := extent(c, length)
	s.begun++
	s.structs += valueMemory
	if isContainer(c) {
		s.structs += structMemory
	}
	// The sums were within a limit, and every addend is below 2^34, so nothing overflows.
	s.used += 1 + uint64(len(length)) + payload
	s.pending = s.pending - 1 + children
	s.skip = payload
	switch {
	case s.used+s.pending > s.limit:
		return ErrTooLarge
	case s.begun+s.pending > s.elements:
		return ErrTooMany
	case s.anyDepth:
		return nil
	}
	return s.nest(children)
}

// nest opens a level for an object with children. After any other object, it closes the levels that are complete.
func (s *scanner) nest(children uint64) error {
	s.left[s.depth]--
	if children == 0 {
		for s.depth > 0 && s.left[s.depth] == 0 {
			s.depth--
		}
		return nil
	}
	if s.depth == MaxDepth {
		return ErrTooDeep
	}
	s.depth++
	s.left[s.depth] = children
	return nil
}

// Estimates of the memory for a decoded value, and for a decoded map or list. Without
// them, a short message of empty elements would seem to need almost no memory.
const (
	valueMemory  = 32
	structMemory = 512
)

// isContainer reports whether the format byte c begins a map or an array.
func isContainer(c byte) bool {
	isFixed := c&0xe0 == 0x80           // fixmap, fixarray
	hasLength := c >= 0xdc && c <= 0xdf // array 16 and 32, map 16 and 32
	return isFixed || hasLength
}

// isMap reports whether the format byte c begins a map.
func isMap(c byte) bool { return c&0xf0 == 0x80 || c == 0xde || c == 0xdf }

// length returns a lower bound for the size of the object in bytes, from the bytes scanned so far.
func (s *scanner) length() int { return int(min(s.used+s.pending, math.MaxInt)) }

// memory estimates the memory for the raw and the decoded object together, from the bytes scanned so far.
func (s *scanner) memory() int64 { return int64(2*(s.used+s.pending) + s.structs) }

// lengthBytes is the number of bytes between the format byte c and the payload.
func lengthBytes(c byte) int {
	switch c {
	case 0xc4, 0xc7, 0xd9: // bin 8, ext 8, str 8
		return 1
	case 0xc5, 0xc8, 0xda, 0xdc, 0xde: // bin, ext, str, array and map 16
		return 2
	case 0xc6, 0xc9, 0xdb, 0xdd, 0xdf: // bin, ext, str, array and map 32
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
	case 0xcc, 0xd0: // uint 8, int 8
		return 1, 0
	case 0xcd, 0xd1: // uint 16, int 16
		return 2, 0
	case 0xca, 0xce, 0xd2: // float 32, uint 32, int 32
		return 4, 0
	case 0xcb, 0xcf, 0xd3: // float 64, uint 64, int 64
		return 8, 0
	case 0xd4, 0xd5, 0xd6, 0xd7, 0xd8: // fixext
		return 1 + 1<<(c-0xd4), 0
	case 0xdc, 0xdd: // array
		return 0, n
	case 0xde, 0xdf: // map: a key and a value for each entry
		return 0, 2 * n
	}
	return 0, 0 // nil, false, true
}

// trustedPart says when an announced size is believed: after 1/16 of the bytes have arrived. A buffer that grew in steps up to the
// end would take three times the memory.
const trustedPart = 16

// readObject appends one object from br to dst. It allocates memory only in proportion to the bytes that have arrived.
//
// It calls beforeBlock once, before the first read that may block. It calls shouldKeep after each part of the object. Once
// shouldKeep returns false, readObject reads the object to its end and discards it. Both functions may be nil.
func readObject(br *bufio.Reader, dst []byte, sc *scanner, beforeBlock func(), shouldKeep func() bool) ([]byte, error) {
	keeping := true
	for {
		if br.Buffered() == 0 {
			if beforeBlock != nil {
				beforeBlock()
				beforeBlock = nil
			}
			// The inside of a long string needs no scan, so it bypasses the buffer of br.
			if direct := int(min(sc.skip, uint64(cap(dst)-len(dst)))); keeping && direct > br.Size() {
				n, err := br.Read(dst[len(dst) : len(dst)+direct])
				dst, sc.skip = dst[:len(dst)+n], sc.skip-uint64(n)
				if sc.complete() {
					return dst, nil
				} else if err != nil {
					return dst, err
				}
				continue
			}
			if _, err := br.Peek(1); err != nil {
				return dst, err
			}
		}
		b, _ := br.Peek(br.Buffered())
		n, done, err := sc.feed(b)
		if keeping && shouldKeep != nil && !shouldKeep() {
			keeping = false
			dst = buffer.Shrink(dst) // drops the part that was kept so far
		}
		if keeping {
			room := n
			if len(dst) >= sc.expected/trustedPart {
				room = max(n, sc.expected-len(dst))
			}
			dst = append(buffer.Grow(dst, room), b[:n]...)
		}
		br.Discard(n) // the bytes are buffered
		if done || err != nil {
			return dst, err
		}
	}
}

// Scan returns the bytes of the next object in r, which may have at most limit bytes. After an error, it returns those that have arrived.
func Scan(r *bufio.Reader, limit int) ([]byte, error) {
	var sc scanner
	sc.reset(limit, limit)
	return readObject(r, nil, &sc, nil, nil)
}
