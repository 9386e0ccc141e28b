package server

import (
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"lictor/rpc/internal/mux"
	"lictor/test/harness/expect"
)

// Whoever owns a connection may close it under a lock.
func TestClosingAConnectionDoesNotWait(t *testing.T) {
	us, _ := net.Pipe()
	conn, done := slowClosingConn{us, make(chan struct{})}, make(chan struct{})
	returned := make(chan struct{})
	go func() {
		(&handedConn{Conn: conn, done: func() { close(done) }}).Close()
		close(returned)
	}()
	select {
	case <-returned:
	case <-time.After(20 * time.Second):
		t.Fatal("Close waits for a peer that does not read")
	}
	select {
	case <-done:
		t.Error("the server forgets the connection before it is closed")
	default:
	}
	close(conn.permit)
	<-done
}

// A server that stops must not close a slow connection while the answer to its last call is queued.
func TestQueuedAnswerKeepsAConnectionBusy(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		near, far := net.Pipe()
		session, err := mux.New(t.Context(), near, mux.Config(hclog.NewNullLogger(), time.Minute), yamux.Server, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer session.Close()
		readBatch := func() { far.Read(make([]byte, 1<<10)) }
		go readBatch() // the frame that opens the stream
		stream, err := session.OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		sc := &serverConn{session: session}
		stream.Write([]byte("an answer"))
		idle := sc.whenIdle()
		readBatch()
		if idle == nil {
			t.Fatal("the connection is idle before the answer is written")
		}
		<-idle
		if sc.whenIdle() != nil {
			t.Error("the connection is still busy")
		}
	})
}

// slowClosingConn is a connection whose Close waits for a permit, as that of TLS does if the peer does not read.
type slowClosingConn struct {
	net.Conn
	permit chan struct{}
}

func (c slowClosingConn) Close() error {
	<-c.permit
	return c.Conn.Close()
}
