package server

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/internal/codec"
)

// A large answer on a slow connection may take longer than the write timeout, as long as the peer goes on reading.
func TestALargeAnswerOnASlowConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := New(Config{})
		if err != nil {
			t.Fatal(err)
		}
		us, them := net.Pipe()
		c := &conversation{s: s, conn: us, w: codec.Get(us)}
		if err := c.w.Compose(make([]byte, 10<<20+1)); err != nil {
			t.Fatal(err)
		}
		flushed := make(chan error, 1)
		flush := func() {
			err := c.flush()
			us.Close()
			flushed <- err
		}
		go flush()
		pause := s.limits().WriteTimeout / 20
		for left := len(c.w.Message()); left > 0; { // takes the write timeout four times
			n, err := io.ReadFull(them, make([]byte, min(left, 128<<10)))
			if err != nil {
				t.Fatalf("%d bytes are missing: %v, %v", left, err, <-flushed)
			}
			left -= n
			time.Sleep(pause)
		}
		if err := <-flushed; err != nil {
			t.Fatal(err)
		}

		c.conn, _ = net.Pipe()
		begun := time.Now()
		go flush()
		if err := <-flushed; err == nil || time.Since(begun) > s.limits().WriteTimeout {
			t.Errorf("a peer that does not read: %v after %v", err, time.Since(begun))
		}
	})
}
