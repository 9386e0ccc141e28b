package mux

import "encoding/binary"

// Sizes and offsets in the header of a yamux frame, and two types of frames. The yamux
// specification is at https://github.com/hashicorp/yamux/blob/master/spec.md.
const (
	frameHeader   = 12
	frameTypeAt   = 1
	frameStreamAt = 4
	frameLengthAt = 8
	frameData     = 0
	frameGoAway   = 3
)

// FrameWatch parses the headers of the yamux frames that a connection receives. yamux
// itself does not report that the other end accepts no more streams.
type FrameWatch struct {
	head    [frameHeader]byte
	headLen int    // bytes of head that have arrived
	body    uint32 // bytes of the current frame that have not arrived
	data    int64  // bytes of stream data that have arrived
}

// DataBytes returns how many bytes of stream data have arrived.
func (f *FrameWatch) DataBytes() int64 { return f.data }

// Feed parses the next received bytes. It returns true if they contain a GoAway frame, which says that the other end accepts
// no more streams.
func (f *FrameWatch) Feed(p []byte) (sawGoAway bool) {
	for len(p) > 0 {
		if f.body > 0 {
			n := min(int64(len(p)), int64(f.body)) // f.body may not fit into an int of 32 bits
			f.body -= uint32(n)
			f.data += n
			p = p[n:]
			continue
		}
		n := copy(f.head[f.headLen:], p)
		f.headLen += n
		p = p[n:]
		if f.headLen < frameHeader {
			return sawGoAway
		}
		f.headLen = 0
		switch f.head[frameTypeAt] {
		case frameData:
			f.body = binary.BigEndian.Uint32(f.head[frameLengthAt:])
		case frameGoAway:
			sawGoAway = true
		}
	}
	return sawGoAway
}
