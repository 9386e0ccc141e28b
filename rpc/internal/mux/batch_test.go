package mux

import (
	"bytes"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/internal/socket"
)

// writeFrame writes a frame as yamux does. Without a body, it is no data frame.
func writeFrame(w io.Writer, stream uint32, body []byte) error {
	header := make([]byte, frameHeader)
	binary.BigEndian.PutUint32(header[frameStreamAt:], stream)
	binary.BigEndian.PutUint32(header[frameLengthAt:], uint32(len(body)))
	if len(body) == 0 {
		header[frameTypeAt] = frameGoAway
	}
	_, err := w.Write(header)
	if err == nil && len(body) > 0 {
		_, err = w.Write(body)
	}
	return err
}

// The connection is closed right after a frame that is no data frame, so that frame must have sent everything.
func TestBatchesKeepAllBytesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		var want bytes.Buffer
		go func() {
			conn, source := &batchConn{Conn: near}, rand.NewChaCha8([32]byte{})
			defer conn.Close()
			both, random := io.MultiWriter(&want, conn), rand.New(source)
			for range 1000 {
				body := make([]byte, random.IntN(2<<random.IntN(17)))
				source.Read(body)
				writeFrame(both, random.Uint32N(2*fewStreams), body)
				clear(body) // yamux uses its buffer again
			}
			writeFrame(both, 0, nil)
		}()
		if got, err := io.ReadAll(far); err != nil || !bytes.Equal(got, want.Bytes()) {
			t.Errorf("%d bytes were sent, and %d other bytes have arrived: %v", want.Len(), len(got), err)
		}
	})
}

func TestBatchesForAPeerThatDoesNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const frameSize = 128
		near, far := net.Pipe()
		conn := &batchConn{Conn: near}
		var accepted atomic.Int64
		go func() { // the test fails if this goroutine does not end
			for stream := uint32(1); writeFrame(conn, stream, make([]byte, frameSize-frameHeader)) == nil; stream++ {
				accepted.Add(frameSize)
				time.Sleep(time.Millisecond)
			}
		}()
		time.Sleep(time.Second)
		if n := accepted.Load(); n > 2*fullBatch {
			t.Errorf("%d bytes are queued", n)
		}
		for _, want := range []int{frameSize, fullBatch} {
			if n, err := far.Read(make([]byte, 2*fullBatch)); n != want {
				t.Errorf("a write of %d bytes, want %d: %v", n, want, err)
			}
		}
		time.Sleep(time.Second)
		conn.Close()
	})
}

func TestFramesOfFewCallersAreNotQueued(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	go io.Copy(io.Discard, far)
	conn := &batchConn{Conn: near}
	for i := range uint32(100) {
		err := writeFrame(conn, 1+i%fewStreams, []byte("a call"))
		if written := conn.whenWritten(); i < fewStreams && written != nil { // the first frame of a stream may be queued
			<-written
		} else if err != nil || written != nil {
			t.Fatalf("frame %d is not written: %v", i, err)
		}
	}
}

func TestFailedBatchClosesTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		conn := &batchConn{Conn: near}
		conn.SetWriteDeadline(time.Now().Add(time.Second))
		if err := writeFrame(conn, 1, []byte("a call")); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err != io.ErrClosedPipe {
			t.Errorf("the read has ended with %v", err)
		}
		if err := writeFrame(conn, 2, []byte("the next call")); !socket.IsTimeout(err) {
			t.Errorf("the next write has ended with %v", err)
		}
	})
}
