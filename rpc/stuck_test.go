package rpc

import (
	"io"
	"net"
	"testing"
	"time"
)

// A server that does not read delays nobody when its session is closed. The pool holds its lock
// then, and calls to other servers need it.
func TestAStuckServerDelaysNoOther(t *testing.T) {
	p := NewPool(PoolConfig{})
	us, them := net.Pipe()
	go io.CopyN(io.Discard, them, frameHeader) // the start of a stream, and nothing after it
	conn := stuckConn{us, make(chan struct{})}
	defer p.Close()
	defer close(conn.permit)
	s, _ := over(t, p, conn)
	st, err := s.mux.OpenStream()
	if err != nil {
		t.Fatal(err)
	}
	s.idle = append(s.idle, &callStream{muxStream: st, w: getWire(st)})

	done := make(chan struct{})
	go func() {
		p.closeUnused(0)
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(20 * time.Second):
		t.Fatal("closing an unused session waits for its server")
	}
}

// Whoever owns a connection may close it under a lock.
func TestClosingAConnectionDoesNotWait(t *testing.T) {
	us, _ := net.Pipe()
	conn, done := stuckConn{us, make(chan struct{})}, make(chan struct{})
	returned := make(chan struct{})
	go func() {
		(&handedConn{Conn: conn, done: func() { close(done) }}).Close()
		(&dialledConn{p: &Pool{}, watchedConn: watchedConn{Conn: conn}}).Close()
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
