package client

import (
	"io"
	"net"
	"testing"
	"time"

	"lictor/rpc/internal/codec"
)

// A server that does not read delays nobody when its session is closed. The pool holds its lock
// then, and calls to other servers need it.
func TestAStuckServerDelaysNoOther(t *testing.T) {
	p := NewPool(PoolConfig{})
	us, them := net.Pipe()
	const frameHeader = 12
	go io.CopyN(io.Discard, them, frameHeader) // the start of a stream, and nothing after it
	conn := unclosedConn{us, make(chan struct{})}
	defer p.Close()
	defer close(conn.permit)
	s, _ := over(t, p, conn)
	st, err := s.mux.OpenStream()
	if err != nil {
		t.Fatal(err)
	}
	s.idle = append(s.idle, &callStream{Stream: st, w: codec.Get(st)})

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

// unclosedConn is a connection whose Close waits for a permit, as that of TLS does if the peer does not read.
type unclosedConn struct {
	net.Conn
	permit chan struct{}
}

func (c unclosedConn) Close() error {
	<-c.permit
	return c.Conn.Close()
}

// Whoever owns a dedicated connection may close it under a lock.
func TestClosingADialledConnectionDoesNotWait(t *testing.T) {
	us, _ := net.Pipe()
	conn := unclosedConn{us, make(chan struct{})}
	defer close(conn.permit)
	returned := make(chan struct{})
	go func() {
		(&dialledConn{p: &Pool{}, watchedConn: watchedConn{Conn: conn}}).Close()
		close(returned)
	}()
	select {
	case <-returned:
	case <-time.After(20 * time.Second):
		t.Fatal("Close waits for a peer that does not read")
	}
}
