package server

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/codec/codectest"
	"lictor/rpc/wire"
)

// pipeListener hands out one connection.
type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}
func (l *pipeListener) Close() error {
	select {
	case <-l.done:
	default:
		close(l.done)
	}
	return nil
}
func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// Whatever an outsider sends, the server goes on, and ends the connection once
// the outsider has.
func FuzzServeConn(f *testing.F) {
	for _, s := range codectest.Hostile() {
		f.Add(append([]byte{rpc.ByteRPC}, s...))
		frame := []byte{0, 0, 0, 1, 0, 0, 0, 1, 0, 0, byte(len(s) >> 8), byte(len(s))}
		f.Add(append(append([]byte{rpc.ByteMux}, frame...), s...))
	}
	for b := range 256 {
		f.Add([]byte{byte(b), 22, 3, 1})
	}
	ping := Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *Call) error {
		var v struct{ A, B []byte }
		if err := c.Decode(&v); err != nil {
			return err
		}
		return c.Reply(v)
	}}
	s, err := New(Config{Table: Table{"Status.Ping": ping}})
	if err != nil {
		f.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	f.Cleanup(cancel)
	ln := &pipeListener{make(chan net.Conn), make(chan struct{})}
	go s.Serve(ctx, ln)
	f.Fuzz(func(t *testing.T, b []byte) {
		us, them := net.Pipe()
		ln.conns <- them
		go func() {
			us.Write(b)
			us.Close()
		}()
		us.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.Copy(io.Discard, us); err != nil {
			if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
				t.Fatal("the connection was not closed")
			}
		}
	})
}
