package mux

import (
	"bytes"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/test/harness/expect"
)

// tappedConn keeps each write to a connection.
type tappedConn struct {
	net.Conn
	mu     sync.Mutex // guards writes
	writes [][]byte
}

func (c *tappedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	c.writes = append(c.writes, slices.Clone(p))
	c.mu.Unlock()
	return c.Conn.Write(p)
}

// take returns the writes since the last call, once the sessions are idle.
func (c *tappedConn) take() (writes [][]byte) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	writes, c.writes = c.writes, nil
	return writes
}

// batchConn joins the two writes of yamux for a data frame, and frameWatch understands what yamux sends.
//
// What we rely on in yamux: it writes the header and the body of a frame separately, and a stream holds 256 KiB.
// Why: each write costs a TLS record and a system call. It reports neither unread bytes nor that the peer takes no more streams.
func TestFramesOfYamux(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		near, far := net.Pipe()
		tap, conf := &tappedConn{Conn: near}, Config(hclog.NewNullLogger(), time.Minute)
		client, err := yamux.Client(&batchConn{Conn: tap}, conf)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		server, err := yamux.Server(far, conf)
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		out, err := client.OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		in, err := server.AcceptStream()
		if err != nil {
			t.Fatal(err)
		}
		var watch FrameWatch
		watch.Feed(slices.Concat(tap.take()...))

		sent := 0
		for _, body := range [][]byte{
			{1}, bytes.Repeat([]byte{frameGoAway}, 5000),
			{0, frameData, 0, 0, 0, 0, 0, 1, 0, 0, 0, 9}, // looks like a header
		} {
			if _, err := out.Write(body); err != nil {
				t.Fatal(err)
			}
			writes := tap.take()
			if len(writes) != 1 || len(writes[0]) != frameHeader+len(body) {
				t.Fatalf("a frame with %d bytes took %d writes", len(body), len(writes))
			}
			got := make([]byte, len(body))
			if _, err := io.ReadFull(in, got); err != nil || !bytes.Equal(got, body) {
				t.Errorf("a frame with %d bytes did not arrive: %v", len(body), err)
			}
			sent += len(body)
			if goAway := watch.Feed(writes[0]); goAway || watch.data != int64(sent) {
				t.Errorf("frameWatch has counted %d of %d bytes; go away: %v", watch.data, sent, goAway)
			}
		}

		// What a stream holds unread is the memory that a server has to count.
		out.SetWriteDeadline(time.Now().Add(time.Second))
		if n, _ := out.Write(make([]byte, 2*StreamWindow)); n > StreamWindow {
			t.Errorf("a stream holds %d unread bytes", n)
		}
		if err := client.GoAway(); err != nil {
			t.Fatal(err)
		}
		if !watch.Feed(slices.Concat(tap.take()...)) {
			t.Error("frameWatch has missed that the session accepts no more streams")
		}
	})
}
