package mux

import (
	"encoding/binary"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"lictor/rpc/internal/buffer"
)

// batchConn is the connection under a yamux session. It sends the frames of concurrent calls in one write. yamux makes two writes for
// each frame, and each write costs a TLS record, a system call, and a wake-up of the peer.
//
// No frame waits for others: a batch has what was queued before its goroutine got a processor, or while the previous batch was written.
//
// Write may return before a small data frame is written, as if the socket's buffer were larger by two batches. It waits for every other
// frame, so closing a stream sends the stream's data. Closing the connection does not: see Session.WhenWritten.
type batchConn struct {
	net.Conn
	closed atomic.Bool

	// Only Write uses these fields.
	header      []byte             // the header of a data frame that waits for its body
	lastStreams [fewStreams]uint32 // the last streams that have sent data, the newest first

	mu      sync.Mutex    // guards the fields below
	queued  []byte        // the next batch
	spare   []byte        // an empty buffer for the batch after that
	written chan struct{} // closed when the write of the newest batch has ended; nil unless writeBatches runs
	err     error         // of the first write that failed
}

// fullBatch is the size from which a batch takes no more frames. It is the size of a TLS record.
const fullBatch = 16 << 10

// Write takes the header or the body of a frame. Only the session's sending goroutine may call it.
func (c *batchConn) Write(p []byte) (int, error) {
	isBody := len(c.header) > 0
	if !isBody && announcesBody(p) {
		c.header = append(c.header, p...)
		return len(p), nil
	}
	othersMayFollow := isBody && c.hasManyStreams()
	written, batchSize, needsWriter := c.enqueue(c.header, p)
	c.header = c.header[:0]
	mustWait := !othersMayFollow || batchSize >= fullBatch
	switch {
	case needsWriter && mustWait:
		c.writeBatches()
	case needsWriter:
		go c.writeBatches()
	case mustWait:
		<-written
	}
	if err := c.failure(); err != nil {
		return 0, err
	}
	return len(p), nil
}

func announcesBody(header []byte) bool {
	return len(header) == frameHeader && header[frameTypeAt] == frameData && binary.BigEndian.Uint32(header[frameLengthAt:]) > 0
}

// fewStreams is the number of concurrent calls whose frames are rarely ready at the same moment.
const fewStreams = 8

// hasManyStreams records the stream of c.header, and reports whether it is none of the last fewStreams. Calls that come one after the other
// use the same stream. They gain nothing from a batch, and neither do a few concurrent callers, so they are spared its goroutine.
func (c *batchConn) hasManyStreams() bool {
	stream := binary.BigEndian.Uint32(c.header[frameStreamAt:])
	if slices.Contains(c.lastStreams[:], stream) {
		return false
	}
	copy(c.lastStreams[1:], c.lastStreams[:])
	c.lastStreams[0] = stream
	return true
}

// enqueue adds a frame to the next batch. If needsWriter is true, the caller must run writeBatches.
func (c *batchConn) enqueue(header, rest []byte) (written <-chan struct{}, batchSize int, needsWriter bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	needsWriter = c.written == nil
	if len(c.queued) == 0 {
		c.written = make(chan struct{})
	}
	c.queued = buffer.Grow(c.queued, len(header)+len(rest))
	c.queued = append(append(c.queued, header...), rest...)
	return c.written, len(c.queued), needsWriter
}

// writeBatches returns when no frame is queued. After a failed write, it discards the frames.
func (c *batchConn) writeBatches() {
	c.mu.Lock()
	for len(c.queued) > 0 {
		batch, written, err := c.queued, c.written, c.err
		c.queued, c.spare = c.spare, nil
		c.mu.Unlock()
		if err == nil {
			_, err = c.Conn.Write(batch)
		}
		c.mu.Lock()
		c.spare, c.err = buffer.Shrink(batch), err
		close(written)
	}
	c.written = nil
	hasFailed := c.err != nil
	c.mu.Unlock()
	if hasFailed {
		c.Close() // yamux may never write again, so its read must fail
	}
}

// Close closes the connection once, although both yamux and writeBatches call it.
func (c *batchConn) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	return c.Conn.Close()
}

func (c *batchConn) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// whenWritten returns a channel that is closed when the queued frames have been written, or nil if there are none.
func (c *batchConn) whenWritten() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.written
}
