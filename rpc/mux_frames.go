package rpc

import (
	"encoding/binary"
	"net"
)

// frameConn is the connection under a yamux session. It sends the header and the body of
// a data frame in one write. yamux writes them separately, which costs two TLS records
// and two system calls for each message. Only the session's sending goroutine may write.
type frameConn struct {
	net.Conn
	buf []byte // a frame header that waits for its body; empty if there is none
}

// Sizes and offsets in the header of a yamux frame, and two types of frames. The yamux
// specification is at https://github.com/hashicorp/yamux/blob/master/spec.md.
const (
	frameHeader   = 12
	frameTypeAt   = 1
	frameLengthAt = 8
	frameData     = 0
	frameGoAway   = 3
)

func (c *frameConn) Write(p []byte) (int, error) {
	if len(c.buf) == 0 {
		isDataHeader := len(p) == frameHeader && p[frameTypeAt] == frameData
		if isDataHeader && binary.BigEndian.Uint32(p[frameLengthAt:]) > 0 {
			c.buf = append(c.buf, p...)
			return len(p), nil
		}
		return c.Conn.Write(p)
	}
	c.buf = append(c.buf, p...)
	n, err := c.Conn.Write(c.buf)
	n = max(n-frameHeader, 0)
	if cap(c.buf) > sharedBufferSize {
		c.buf = nil
	}
	c.buf = c.buf[:0]
	return n, err
}

// frameWatch parses the headers of the yamux frames that a connection receives. yamux
// itself does not report that the other end accepts no more streams.
type frameWatch struct {
	head    [frameHeader]byte
	headLen int    // bytes of head that have arrived
	body    uint32 // bytes of the current frame that have not arrived
	data    int64  // bytes of stream data that have arrived; server_backpressure.go limits how many stay unread
}

// feed parses the next received bytes. It returns true if they contain a GoAway frame, which says that the other end accepts
// no more streams.
func (f *frameWatch) feed(p []byte) (sawGoAway bool) {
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
