package client

import (
	"context"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness/expect"
)

// faultyConn is a connection to a server that discards everything. A read waits until the test sends an error, or the connection is closed.
type faultyConn struct {
	net.Conn
	readErr, writeErr chan error
}

func (c *faultyConn) Dial(context.Context, string) (net.Conn, error) { return c, nil }

func (c *faultyConn) Read([]byte) (int, error) { return 0, <-c.readErr }

func (c *faultyConn) Write(p []byte) (int, error) {
	select {
	case err := <-c.writeErr:
		return 0, err
	default:
		return len(p), nil
	}
}

func (c *faultyConn) Close() error {
	c.readErr <- net.ErrClosed
	return nil
}

// After each failure this agent closes the connection, so the next read fails too. The reason must be the first failure.
func TestReasonForALostConnectionIsItsFirstFailure(t *testing.T) {
	failWrite := func(err error) func(*faultyConn, *session) {
		return func(c *faultyConn, s *session) {
			c.writeErr <- err
			s.mux.Ping()
		}
	}
	for name, row := range map[string]struct {
		fail func(*faultyConn, *session)
		want string
	}{
		"reset in a read":  {func(c *faultyConn, _ *session) { c.readErr <- syscall.ECONNRESET }, serverStopped.Reason},
		"reset in a write": {failWrite(syscall.ECONNRESET), serverStopped.Reason},
		"broken pipe":      {failWrite(syscall.EPIPE), serverStopped.Reason},
		"no route":         {failWrite(syscall.EHOSTUNREACH), syscall.EHOSTUNREACH.Error()},
		"silent server":    {func(*faultyConn, *session) {}, "no answer to a keep-alive ping"},
		"closed here":      {func(_ *faultyConn, s *session) { s.close() }, "this agent has closed the connection"},
	} {
		t.Run(name, func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				near, _ := net.Pipe()
				conn := &faultyConn{Conn: near, readErr: make(chan error, 2), writeErr: make(chan error, 1)}
				p := NewPool(PoolConfig{Dialer: conn})
				defer p.Close()
				s, err := p.start(t.Context(), Target{Addr: "192.0.2.1:8300"}, nil)
				if err != nil {
					t.Fatal(err)
				}
				s.conn.noteAnswer()
				row.fail(conn, s)
				<-s.mux.CloseChan()
				s.mux.Close() // returns when the read has failed
				if reason, _ := s.endReason(io.EOF); !strings.Contains(reason.Error(), row.want) {
					t.Errorf("the reason is %q, want %q", reason, row.want)
				}
			})
		})
	}
}
